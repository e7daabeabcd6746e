//! The spec of an EtcdMember, with its URLs, names and images, as an agent checks it before anything reaches the disk: a refusal names the field and nothing of an
//! enemy's making; what is taken stays in its directories.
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
