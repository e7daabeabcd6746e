//! The observations that pass a check.
//!
//! A check looks at each of its subjects, such as the members. One subject that cannot be observed
//! makes the whole check "not checked", with that subject's reason.

use std::fmt;

/// At least one observation. A passed check holds one of these, and only this file can build it, so
/// no check passes because there was nothing to look at.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Evidence(Vec<String>);

/// Why something was not observed, and how to make up for that.
pub(super) type Missing = String;

impl Evidence {
    /// Needs an observation of every subject, and at least one subject. `if_none` says why there may
    /// be none.
    pub(super) fn of_each<Subject>(
        subjects: impl IntoIterator<Item = Subject>,
        if_none: &str,
        observe: impl Fn(Subject) -> Result<String, Missing>,
    ) -> Result<Self, Missing> {
        let observations = subjects.into_iter().map(observe).collect::<Result<Vec<_>, _>>()?;
        if observations.is_empty() { Err(if_none.to_owned()) } else { Ok(Self(observations)) }
    }
}

impl fmt::Display for Evidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join("; "))
    }
}
