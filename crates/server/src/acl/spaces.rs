//! The white space that separates ACL rules, and which a rule therefore cannot contain.

/// Returns whether `text` contains whitespace or NUL, which the rule syntax cannot express.
pub(super) fn has_spaces(text: &[u8]) -> bool {
    text.iter().any(|byte| matches!(byte, b' ' | b'\t'..=b'\r' | 0))
}
