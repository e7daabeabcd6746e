//! A reader of DER that is as strict as Go's. Each method returns `None` for input that Go refuses.
//!
//! An element is a tag, a length and the content: `02 01 05` is the integer 5. Each method consumes
//! elements from the front of the input.

const BOOLEAN: u8 = 1;
pub(crate) const INTEGER: u8 = 2;
pub(crate) const OCTET_STRING: u8 = 4;
const OID: u8 = 6;
pub(crate) const SEQUENCE: u8 = 0x30;
pub(crate) const SET: u8 = 0x31;
const BIT_STRING: u8 = 3;

/// The elements that have not been read yet.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Der<'a>(pub(crate) &'a [u8]);

/// Turns a condition into a value for `?`.
pub(crate) fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

impl<'a> Der<'a> {
    /// The tag and the content of the next element.
    pub(crate) fn any(&mut self) -> Option<(u8, &'a [u8])> {
        let (&[tag, first], rest) = self.0.split_first_chunk()?;
        // These five bits announce a tag of several bytes.
        require(tag & 0x1f != 0x1f)?;
        // A first byte below 0x80 is the length. Otherwise it counts the bytes of the length, which
        // must be as few as possible.
        let (length, rest) = match first.checked_sub(0x80) {
            None => (first.into(), rest),
            Some(count) => {
                let (bytes, rest) = rest.split_at_checked(count.into()).filter(|_| count <= 3)?;
                let length = bytes.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte));
                require(length >= 0x80 && bytes.first() != Some(&0)).map(|()| (length, rest))?
            }
        };
        let content;
        (content, self.0) = rest.split_at_checked(length)?;
        Some((tag, content))
    }

    pub(crate) fn has(&self, tag: u8) -> bool {
        self.0.first() == Some(&tag)
    }

    pub(crate) fn take(&mut self, tag: u8) -> Option<Self> {
        self.any().filter(|(found, _)| *found == tag).map(|(_, content)| Self(content))
    }

    /// An element that is absent is empty.
    pub(crate) fn optional(&mut self, tag: u8) -> Option<Self> {
        if self.has(tag) { self.take(tag) } else { Some(Self(&[])) }
    }

    /// Checks all that is left, which must have this tag.
    pub(crate) fn each(mut self, tag: u8, mut check: impl FnMut(Self) -> Option<()>) -> Option<()> {
        while !self.0.is_empty() {
            check(self.take(tag)?)?;
        }
        Some(())
    }

    /// A boolean whose default is false.
    pub(crate) fn flag(&mut self) -> Option<bool> {
        match self.has(BOOLEAN) {
            true => self
                .take(BOOLEAN)
                .filter(|value| matches!(value.0, [0 | 0xff]))
                .map(|value| value.0 != [0]),
            false => Some(false),
        }
    }

    /// The bytes of an integer, which must be as few as possible.
    pub(crate) fn integer(&mut self, tag: u8) -> Option<&'a [u8]> {
        Some(self.take(tag)?.0)
            .filter(|bytes| !matches!(bytes, [] | [0, 0..0x80, ..] | [0xff, 0x80..=0xff, ..]))
    }

    /// An object identifier whose arcs have at most 31 bits.
    pub(crate) fn oid(&mut self) -> Option<&'a [u8]> {
        let is_small = |arc: &[u8]| matches!(arc, [0..0x88, _, _, _, _]) || arc.len() < 5;
        self.long_oid().filter(|bytes| bytes.split_inclusive(|byte| *byte < 0x80).all(is_small))
    }

    /// An object identifier with any arcs, such as a UUID.
    pub(crate) fn long_oid(&mut self) -> Option<&'a [u8]> {
        let bytes = self.take(OID)?.0;
        let mut arcs = bytes.split_inclusive(|byte| *byte < 0x80);
        require(*bytes.last()? < 0x80 && arcs.all(|arc| arc.first() != Some(&0x80))).map(|()| bytes)
    }

    /// The number of unused bits of a bit string, and its bytes.
    pub(crate) fn bits(&mut self) -> Option<(u8, &'a [u8])> {
        let (&unused, bytes) = self.take(BIT_STRING)?.0.split_first()?;
        let spare = bytes.last().map_or(0, |byte| byte.trailing_zeros().min(7));
        require(u32::from(unused) <= spare).map(|()| (unused, bytes))
    }
}
