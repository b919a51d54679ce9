//! Recognises keyspace notifications by the names of their channels.

/// The parts of a keyspace notification.
pub(crate) struct KeyEvent<'m> {
    pub(crate) namespace: &'m [u8],
    pub(crate) key: &'m [u8],
    /// The name of the event, such as `del`.
    pub(crate) name: &'m [u8],
}

impl<'m> KeyEvent<'m> {
    /// Splits a message to `__keyspace@NAMESPACE__:KEY` or `__keyevent@NAMESPACE__:EVENT`. Returns `None` for
    /// other channels. `content` is the text of the message: the event for the first kind, and the key for the second.
    pub(crate) fn parse(channel: &'m [u8], content: &'m [u8]) -> Option<KeyEvent<'m>> {
        let by_key = channel.strip_prefix(b"__keyspace@");
        let rest = by_key.or_else(|| channel.strip_prefix(b"__keyevent@"))?;

        // The name of a namespace may contain underscores, but no colon.
        let mut parts = rest.splitn(2, |byte| *byte == b':');
        let namespace = parts.next()?.strip_suffix(b"__")?;
        let suffix = parts.next()?;
        let (key, name) = if by_key.is_some() { (suffix, content) } else { (content, suffix) };
        Some(KeyEvent { namespace, key, name })
    }
}
