//! Raft's timeouts.

/// When the members of a cluster elect a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timeouts {
    /// At once. This is for a sole voter, which cannot lose its leadership.
    SoleVoter,
    /// When the test calls [`elect`](crate::elect), or after 20 s without a leader. etcd derives
    /// other times from that: a dropped proposal fails after 45 s, and a lease lasts at least 30 s.
    Stable,
    /// After etcd's default of one second without a leader.
    Real,
}

impl Timeouts {
    /// The timeouts with which this many voters keep their leader on a stalled machine.
    pub fn for_voters(count: usize) -> Self {
        if count == 1 { Self::SoleVoter } else { Self::Stable }
    }

    /// The value of `--heartbeat-interval`.
    pub fn heartbeat_ms(self) -> u32 {
        match self {
            Self::SoleVoter => 20,
            Self::Stable | Self::Real => 100,
        }
    }

    /// The value of `--election-timeout`.
    pub fn election_ms(self) -> u32 {
        match self {
            Self::SoleVoter => 100,
            Self::Stable => 20_000,
            Self::Real => 1000,
        }
    }

    /// Whether a starting member skips most of its first timeout: `--initial-election-tick-advance`.
    pub fn advances_ticks(self) -> bool {
        self != Self::Stable
    }

    /// The names and values of etcd's flags.
    pub fn flags(self) -> [(&'static str, String); 3] {
        [
            ("heartbeat-interval", self.heartbeat_ms().to_string()),
            ("election-timeout", self.election_ms().to_string()),
            ("initial-election-tick-advance", self.advances_ticks().to_string()),
        ]
    }
}
