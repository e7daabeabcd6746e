//! Formats a verdict as text.

use std::fmt;

use crate::clock::rfc3339;
use crate::verdict::{Etcd, Failure, Leader, Phase, Verdict, Violation, Watches, Writes};

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Writes { rate, types, .. } = &self.writes;
        writeln!(
            f,
            "witness: started {}, wrote {:.1} s at {rate}/s to {types} resource types",
            rfc3339(self.started_unix_ms),
            self.writing_seconds
        )?;
        write!(f, "{}{}{}", self.writes, self.watches, self.etcd)?;
        for (label, list) in [("allowed", &self.allowed), ("BROKEN", &self.violations)] {
            for Violation { invariant, at, what } in list {
                writeln!(f, "  {label:9} {invariant:?} at +{at:.2} s: {what}")?;
            }
        }
        writeln!(
            f,
            "{}",
            if self.clean { "witness: clean" } else { "witness: an invariant is broken" }
        )
    }
}

impl fmt::Display for Writes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Writes {
            due,
            sent,
            acked,
            failed,
            failing_ms,
            p50_ms,
            p99_ms,
            max_ms,
            longest_gap_ms,
            longest_gap_at,
            failures,
            ..
        } = self;
        writeln!(
            f,
            "  writes    {due} due, {sent} sent, {acked} acknowledged, {failed} failed (within \
             {failing_ms:.0} ms)"
        )?;
        writeln!(
            f,
            "  latency   p50 {p50_ms:.1} ms, p99 {p99_ms:.1} ms, longest {max_ms:.1} ms (from the \
             due time)"
        )?;
        writeln!(
            f,
            "  gap       {longest_gap_ms:.0} ms between two acknowledged writes, at \
             +{longest_gap_at:.2} s"
        )?;
        for Failure { due, after_ms, object, error } in failures.iter().take(5) {
            writeln!(f, "  failed    +{due:.2} s {object} after {after_ms:.0} ms: {error}")?;
        }
        Ok(())
    }
}

impl fmt::Display for Watches {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Watches {
            open,
            events,
            longest_silence_ms,
            longest_silence_at,
            longest_silence_of,
            p99_lag_ms,
            broken,
            gone,
            refused,
            ends,
        } = self;
        writeln!(
            f,
            "  watches   {open} open, {events} events, {broken} broken ({gone} with 410), \
             {refused} attempts to open one refused"
        )?;
        writeln!(
            f,
            "  silence   {longest_silence_ms:.0} ms ({longest_silence_of}, at \
             +{longest_silence_at:.2} s), p99 {p99_lag_ms:.1} ms from ack to event"
        )?;
        for (at, resource, reason) in ends.iter().take(5) {
            writeln!(f, "  ended     +{at:.2} s {resource}: {reason}")?;
        }
        Ok(())
    }
}

impl fmt::Display for Etcd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Etcd {
            cluster_ids,
            boot,
            revision,
            lowest_tolerance,
            longest_blind_ms,
            membership,
            leaders,
        } = self;
        let tolerance = lowest_tolerance.map_or("unknown".to_string(), |lowest| lowest.to_string());
        writeln!(
            f,
            "  etcd      cluster {}, boot {}, revision {revision}, lowest tolerance {tolerance}, \
             no answer for {longest_blind_ms:.0} ms at most",
            cluster_ids.join(" and "),
            boot.as_deref().unwrap_or("not seen")
        )?;
        for Phase { at, members, change } in membership {
            writeln!(f, "  members   +{at:.2} s {members}  {change}")?;
        }
        for Leader { at, member, term } in leaders {
            writeln!(f, "  leader    +{at:.2} s {member} in term {term}")?;
        }
        Ok(())
    }
}
