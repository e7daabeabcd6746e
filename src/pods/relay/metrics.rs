//! The worker's metrics. `docs/relay.md` lists them.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// A counter with one label.
pub(crate) struct Labelled {
    label: &'static str,
    family: Family<[(&'static str, &'static str); 1], Counter>,
}

impl Labelled {
    /// All values start at 0, so that the first increase can be seen.
    fn new(label: &'static str, values: &[&'static str]) -> Self {
        let family = Family::<_, Counter>::default();
        values.iter().for_each(|value| drop(family.get_or_create(&[(label, *value)])));
        Self { label, family }
    }

    pub(crate) fn inc(&self, value: &'static str) {
        self.family.get_or_create(&[(self.label, value)]).inc();
    }
}

pub(crate) struct Metrics {
    pub(crate) requests: Labelled,
    pub(crate) in_doubt: Labelled,
    pub(crate) bare_writes: Labelled,
    pub(crate) probes: Counter,
    pub(crate) home_changes: Counter,
    pub(crate) held_seconds: Counter<f64, AtomicU64>,
    pub(crate) fit_voters: Gauge,
    pub(crate) connections: Gauge,
}

impl Metrics {
    pub(crate) fn new() -> Self {
        Self {
            requests: Labelled::new("kind", &["read", "list", "write", "watch", "unsupported"]),
            in_doubt: Labelled::new("outcome", &["applied", "voided", "unknown"]),
            bare_writes: Labelled::new("reason", &["shape", "no_slot", "receipt_refused"]),
            probes: Counter::default(),
            home_changes: Counter::default(),
            held_seconds: Counter::default(),
            fit_voters: Gauge::default(),
            connections: Gauge::default(),
        }
    }

    /// In the OpenMetrics text format.
    pub(crate) fn text(&self) -> String {
        let mut registry = Registry::with_prefix("etcd_operator_relay");
        registry.register("requests", "Requests from clients", self.requests.family.clone());
        registry.register(
            "attempts_in_doubt",
            "Write attempts that had no definite answer",
            self.in_doubt.family.clone(),
        );
        registry.register(
            "bare_writes",
            "Writes that were sent without a receipt",
            self.bare_writes.family.clone(),
        );
        registry.register(
            "home_changes",
            "Times that the requests moved to another member",
            self.home_changes.clone(),
        );
        registry.register(
            "held_seconds",
            "Time that calls waited for a fit member",
            self.held_seconds.clone(),
        );
        registry.register(
            "probes",
            "Requests with which the relay observes etcd",
            self.probes.clone(),
        );
        registry.register("fit_voters", "Voters that can serve requests", self.fit_voters.clone());
        registry.register("connections", "Open connections from clients", self.connections.clone());
        let mut text = String::new();
        // Writing to a String does not fail.
        let _ = prometheus_client::encoding::text::encode(&mut text, &registry);
        text
    }
}
