//! The log level. The server only stores the level; the program that embeds the server applies it.

/// The minimum severity of the messages that are logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum LogLevel {
    /// Only failures are logged.
    Error,
    /// Conditions that an operator should investigate.
    Warn,
    /// State changes are logged, as well as warnings and errors.
    #[default]
    Info,
    /// Debug output of Kvorum itself.
    Verbose,
    /// Debug output of Kvorum and its libraries.
    Debug,
    /// All messages are logged, including the most detailed traces.
    Trace,
}

impl LogLevel {
    /// All levels.
    pub const ALL: [LogLevel; 6] = [
        LogLevel::Error,
        LogLevel::Warn,
        LogLevel::Info,
        LogLevel::Verbose,
        LogLevel::Debug,
        LogLevel::Trace,
    ];

    /// Returns the name of the level in Kvorum's settings.
    pub fn word(self) -> &'static str {
        match self {
            LogLevel::Error => "error",
            LogLevel::Warn => "warn",
            LogLevel::Info => "info",
            LogLevel::Verbose => "verbose",
            LogLevel::Debug => "debug",
            LogLevel::Trace => "trace",
        }
    }

    /// Returns the name of the closest of Redis' four levels.
    pub(crate) fn redis_word(self) -> &'static str {
        match self {
            LogLevel::Error | LogLevel::Warn => "warning",
            LogLevel::Info => "notice",
            LogLevel::Verbose => "verbose",
            LogLevel::Debug | LogLevel::Trace => "debug",
        }
    }

    /// Parses a level from either its Kvorum name or its Redis name.
    pub fn from_name(word: &str) -> Option<LogLevel> {
        let has_name = |level: &LogLevel| {
            [level.word(), level.redis_word()].iter().any(|known| known.eq_ignore_ascii_case(word))
        };

        // Prefer an exact match: `warning` is also the Redis name for `error`, and `debug` for `trace`.
        let exact = LogLevel::ALL.into_iter().find(|level| level.word().eq_ignore_ascii_case(word));
        exact.or_else(|| LogLevel::ALL.into_iter().rfind(has_name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_are_parsed_from_kvorum_and_redis_names() {
        let redis = [("warning", LogLevel::Warn), ("notice", LogLevel::Info), ("VERBOSE", LogLevel::Verbose)];
        for (word, level) in redis.into_iter().chain([("debug", LogLevel::Debug)]) {
            assert_eq!(LogLevel::from_name(word), Some(level), "{word}");
        }
        for level in LogLevel::ALL {
            assert_eq!(LogLevel::from_name(level.word()), Some(level));
        }
        assert_eq!([LogLevel::from_name(""), LogLevel::from_name("loud")], [None; 2]);
    }
}
