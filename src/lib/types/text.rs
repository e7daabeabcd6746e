//! Turns the bytes of a file that a user has saved into text.

use std::borrow::Cow;

use encoding_rs::UTF_8;

/// Decodes UTF-8, or the UTF-16 that PowerShell writes, and drops the byte order mark. Bytes that
/// are not valid become U+FFFD, so that a comment in another encoding does no harm.
#[must_use]
pub fn decode(bytes: &[u8]) -> Cow<'_, str> {
    let (text, _encoding, _has_errors) = UTF_8.decode(bytes);
    text
}

/// Like [`decode`], but returns `None` if a byte is not valid.
#[must_use]
pub fn decode_exactly(bytes: &[u8]) -> Option<Cow<'_, str>> {
    let (text, _encoding, has_errors) = UTF_8.decode(bytes);
    (!has_errors).then_some(text)
}
