//! Fingerprints without a key leave the disk (contract L4).

use std::fs;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::registry_test::{config, registration};
use crate::table::{AwayDomains, TableCommand};
use crate::{DomainKey, Registry};

const TIMEOUT: Duration = Duration::from_secs(30);
/// A mark of 0.4.0, and its encoding as a protobuf varint.
const MARK: (u32, [u8; 5]) = (0xf234_5678, [0xf8, 0xac, 0xd1, 0x91, 0x0f]);

#[tokio::test]
async fn contract_l4_no_file_keeps_an_unkeyed_fingerprint_that_has_left_the_table() {
    let dir = tempfile::tempdir().unwrap();
    let is_on_disk = || {
        let files = fs::read_dir(dir.path()).unwrap();
        let mut files = files.filter_map(|file| fs::read(file.unwrap().path()).ok());
        files.any(|bytes| bytes.windows(5).any(|window| window == MARK.1))
    };
    let start = async || {
        let (registry, _services) = Registry::open(config(&dir)).await.unwrap();
        registry.join().await.unwrap();
        registry
    };
    let declare = async |registry: &Registry, value| {
        let entry = AwayDomains::declaration_entry("n2", &DomainKey::prepared("a.test"), value);
        let batch = TableCommand::Expected(Vec::from_iter(entry)).into();
        registry
            .core
            .submit(&batch, Instant::now() + TIMEOUT)
            .await
            .unwrap();
    };
    let until_scrubbed = async |registry: &Registry, wanted| {
        let wait = async {
            while registry
                .core
                .store
                .read(|db| db.is_scrubbed())
                .await
                .unwrap()
                != wanted
            {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(TIMEOUT, wait).await.unwrap();
    };

    let registry = start().await;
    declare(&registry, MARK.0).await;
    until_scrubbed(&registry, false).await;
    registry.core.raft.trigger().snapshot().await.unwrap();
    registry.register(registration("b.test", 1)).await.unwrap();
    registry.shutdown().await;
    assert!(is_on_disk());

    let registry = start().await;
    declare(&registry, 0).await;
    until_scrubbed(&registry, true).await;
    assert!(!is_on_disk());
    registry.register(registration("c.test", 1)).await.unwrap();
    registry.shutdown().await;

    let registry = start().await;
    for domain in ["b.test", "c.test"] {
        assert!(registry.absence(&DomainKey::prepared(domain)).is_some());
    }
    registry.shutdown().await;
}
