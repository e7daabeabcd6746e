//! Fuzzes the agent's validation of an EtcdMember's URLs, names and images, which runs before
//! anything is written to disk. A rejection names the field without echoing untrusted input, and an
//! accepted spec stays inside its directories.
#![no_main]
#![allow(missing_docs)]

use etcd_operator_agent::{AgentArgs, validate};
use etcd_operator_api::EtcdMember;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    let Ok(member) = serde_json::from_slice::<EtcdMember>(input) else { return };
    let args = AgentArgs {
        node_name: "cp1".into(),
        namespace: "kube-system".into(),
        ..AgentArgs::default()
    };
    match validate(&member) {
        Ok(()) => {
            let paths = args.paths(&member.spec.cluster_name);
            assert!(!paths.dir.components().any(|part| part.as_os_str() == ".."), "{paths:?}");
            if let Some(seat) = &member.spec.seat {
                assert!(
                    seat.pod.image.chars().all(|c| c.is_ascii_graphic() && !"\"'{}#,".contains(c)),
                    "{}",
                    seat.pod.image
                );
            }
        }
        Err(problem) => {
            assert!(!problem.message.chars().any(char::is_control), "{problem}");
            assert!(problem.message.len() < 1000, "{problem}");
        }
    }
});
