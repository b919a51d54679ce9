//! `NAMESPACE …` and `CONSISTENCY`.

use crate::session::Session;
use crate::shared::Shared;
use crate::status::maxmemory;
use kvorum_model::{Args, ErrorReply, Reply, SessionCommand, parse_u64};
use kvorum_node::{
    Consistency, Error, NamespaceChange, NamespaceId, NamespaceInfo, NamespaceSettings, Node, ReadMode,
    STALE_AGE_MAX_MS, durability_name, parse_durability,
};

/// `NAMESPACE LIST`: the name and the settings of each visible namespace.
pub(crate) fn list(node: &Node, is_visible: impl Fn(NamespaceId) -> bool) -> Reply {
    let row = |info: NamespaceInfo| {
        let settings = info.settings.pairs().into_iter();
        let pairs = settings.map(|(word, value)| (Reply::text(word), Reply::bulk(value)));
        Reply::Map(std::iter::once((Reply::text("name"), Reply::bulk(info.name))).chain(pairs).collect())
    };
    Reply::Array(node.namespaces().list().into_iter().filter(|info| is_visible(info.id)).map(row).collect())
}

/// `NAMESPACE CREATE name [setting value …]`, `NAMESPACE SET name setting value …`, `NAMESPACE DROP name`.
pub(crate) async fn namespace_command(shared: &Shared, command: SessionCommand, args: Args<'_>) -> Reply {
    match change(shared, command, args).await {
        Ok(()) => Reply::Ok,
        Err(error) => error.reply(),
    }
}

async fn change(shared: &Shared, command: SessionCommand, args: Args<'_>) -> Result<(), Error> {
    let name = text(args.at(2))?;
    let namespaces = shared.node.namespaces();
    if matches!(command, SessionCommand::NamespaceDrop) {
        return namespaces.drop(name).await;
    }

    let changes = changes(args)?;
    maxmemory::check_lasting(shared, name, &changes)?;
    match command {
        SessionCommand::NamespaceSet => namespaces.set(name, changes).await.map(drop),
        _ => namespaces.create(name, NamespaceSettings::from_changes(&changes)?).await.map(drop),
    }
}

fn changes(args: Args<'_>) -> Result<Vec<NamespaceChange>, Error> {
    let (pairs, rest) = args.from(3).as_chunks::<2>();
    if let [odd] = rest {
        return Err(Error::Invalid(format!("the setting {} has no value", String::from_utf8_lossy(odd))));
    }
    pairs.iter().map(|[word, value]| NamespaceChange::parse(text(word)?, text(value)?)).collect()
}

fn text(word: &[u8]) -> Result<&str, Error> {
    std::str::from_utf8(word).map_err(|_| Error::Invalid("names and settings must be UTF-8".to_owned()))
}

impl Session {
    /// `CONSISTENCY [READ mode] [ACK n] [FROM n] [DURABILITY class]`. Applies all options or none, and returns the
    /// effective settings for the namespace. `ACK` and `FROM` are the quorum of an available (leaderless) namespace:
    /// `ACK` replicas must answer, of the `FROM` that store an entry.
    pub(crate) fn consistency(&mut self, args: Args<'_>) -> Result<Reply, ErrorReply> {
        let mut requested = self.node.consistency;
        let (pairs, rest) = args.from(1).as_chunks::<2>();
        if !rest.is_empty() {
            return Err(ErrorReply::syntax());
        }
        for [option, value] in pairs {
            apply_option(&mut requested, option, value)?;
        }

        let effective = self.shared.node.effective_consistency(self.namespace, &requested)?;
        self.node.consistency = requested;

        let mut pairs = Vec::new();
        if let Some(read) = effective.read {
            pairs.push((Reply::text("read"), Reply::text(read.word())));
            // Also report the age of the connection's last stale reads, and its upper bound.
            if read == ReadMode::Stale {
                let number = |number: u64| Reply::Integer(i64::try_from(number).unwrap_or(i64::MAX));
                pairs.push((Reply::text("age-ms"), number(self.node.age_ms)));
                pairs.push((Reply::text("age-max-ms"), number(STALE_AGE_MAX_MS)));
            }
        }
        if let Some((ack, from)) = effective.quorum {
            pairs.push((Reply::text("ack"), Reply::Integer(ack.into())));
            pairs.push((Reply::text("from"), Reply::Integer(from.into())));
        }
        pairs.push((Reply::text("durability"), Reply::text(durability_name(effective.durability))));
        Ok(Reply::Map(pairs))
    }
}

/// Applies one option of `CONSISTENCY`; the value `default` returns to the setting of the namespace. In an available
/// (leaderless) namespace, `ACK` replicas must answer, of the `FROM` that store an entry.
fn apply_option(requested: &mut Consistency, option: &[u8], value: &[u8]) -> Result<(), ErrorReply> {
    let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
    let word = std::str::from_utf8(value).map_err(|_| ErrorReply::syntax())?;
    let is_default = word.eq_ignore_ascii_case("default");
    let number = || {
        let number =
            parse_u64(value).and_then(|number| u32::try_from(number).ok()).filter(|number| *number > 0);
        number.ok_or_else(|| ErrorReply::new("ERR ACK and FROM must be positive integers or DEFAULT"))
    };

    if is(b"READ") {
        requested.read =
            if is_default { None } else { Some(ReadMode::from_name(word).ok_or_else(ErrorReply::syntax)?) };
    } else if is(b"ACK") {
        requested.ack = if is_default { None } else { Some(number()?) };
    } else if is(b"FROM") {
        requested.from = if is_default { None } else { Some(number()?) };
    } else if is(b"DURABILITY") {
        requested.durability =
            if is_default { None } else { Some(parse_durability(word).ok_or_else(ErrorReply::syntax)?) };
    } else {
        return Err(ErrorReply::syntax());
    }
    Ok(())
}
