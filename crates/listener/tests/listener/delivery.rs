//! Every stanza has one outcome, and a slow receiver delays only its senders (contract D1, D2, D4).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use switchyard_listener::{BlockReason, ListenerConfig, OutboxAccount};
use tokio::io::AsyncWriteExt;

use crate::client::{Event, message, number};
use crate::fixture::{Fixture, Setup, bounded, in_both_setups, until};

in_both_setups!(
    contract_d1_d2_ten_thousand_each_way_once_and_in_order(
        flavor = "multi_thread",
        worker_threads = 2
    ),
    contract_d4_a_slow_receiver_slows_its_sender_within_bounded_memory(
        flavor = "multi_thread",
        worker_threads = 2
    ),
    contract_d1_only_whole_stanzas_of_a_disconnected_sender_are_routed(
        flavor = "multi_thread",
        worker_threads = 2
    ),
    contract_g3_unread_errors_are_bounded_in_total,
    contract_d4_unread_errors_stop_the_reader,
    contract_d4_huge_stanzas_cross_without_a_stall(flavor = "multi_thread", worker_threads = 2),
);

async fn contract_d1_d2_ten_thousand_each_way_once_and_in_order(setup: Setup) {
    const COUNT: usize = 10_000;
    let fixture = setup.start().await;
    let mut tasks = Vec::new();
    for (own, other) in [("a.example", "b.example"), ("b.example", "a.example")] {
        tasks.push((own, other, fixture.connect(own).await));
    }
    let tasks = tasks.into_iter().map(|(own, other, mut client)| {
        tokio::spawn(async move {
            // Read and write concurrently, or the two floods can deadlock.
            let mut text = String::new();
            for number in 0..COUNT {
                text += &message(own, other, number);
            }
            let (reading, mut writing) = client.split();
            let writing = tokio::spawn(async move {
                writing.write_all(text.as_bytes()).await.unwrap();
                writing
            });
            client = reading;
            for number in 0..COUNT {
                assert_eq!(client.element().await, message(other, own, number));
            }
            writing.await.unwrap();
        })
    });
    for task in tasks.collect::<Vec<_>>() {
        bounded("the exchange", task).await.unwrap();
    }
}

async fn contract_d4_a_slow_receiver_slows_its_sender_within_bounded_memory(setup: Setup) {
    // More than the socket buffers hold.
    const COUNT: usize = 50_000;
    let body = "x".repeat(1000);
    let long = move |n| message("a.example", "slow.example", n).replace("Hello", &body);
    let fixture = setup.start().await;
    let mut slow = fixture.connect("slow.example").await;
    let outbox = fixture.switch.outbox("slow.example").unwrap();
    let mut sender = fixture.connect("a.example").await;
    let stanza = long.clone();
    let sending = tokio::spawn(async move {
        for number in 0..COUNT {
            sender.send(stanza(number)).await;
        }
        sender
    });
    until("the outbox is full", || outbox.is_congested()).await;
    // Other components are not delayed meanwhile.
    let mut other = fixture.connect("b.example").await;
    for number in 0..1000 {
        other.send(message("b.example", "b.example", number)).await;
        assert_eq!(
            other.element().await,
            message("b.example", "b.example", number)
        );
        // One delivery may exceed the soft limit: a read, and the start of its first stanza.
        assert!(
            outbox.queued_bytes() <= (1024 + 64) * 1024 + long(COUNT).len(),
            "{}",
            outbox.queued_bytes()
        );
    }
    assert!(!sending.is_finished(), "the sender waits");
    for number in 0..COUNT {
        assert_eq!(slow.element().await, long(number));
    }
    bounded("the sender ends", sending).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn contract_d4_a_stalled_component_is_disconnected_and_its_queue_bounced() {
    let short_timeout = |config: &mut ListenerConfig| {
        config.write_timeout = Duration::from_millis(300);
        config.outbox.soft = 64 * 1024;
    };
    let fixture = Fixture::start().await;
    let strict = fixture.beside(short_timeout);
    fixture
        .switch
        .drops_unacknowledged
        .store(true, Ordering::Relaxed);
    let stalled = strict.connect("deaf.example").await;
    let outbox = fixture.switch.outbox("deaf.example").unwrap();
    let sender = fixture.connect("a.example").await;
    let (mut sender, mut writing) = sender.split();
    let sending = tokio::spawn(async move {
        let mut sent = 0;
        while outbox.close_reason().is_none() {
            let text = message("a.example", "deaf.example", sent);
            writing.write_all(text.as_bytes()).await.unwrap();
            sent += 1;
        }
        // The sender gets this marker back after the receiver is gone.
        let marker = message("a.example", "a.example", sent);
        writing.write_all(marker.as_bytes()).await.unwrap();
        (sent, outbox, writing)
    });
    let mut bounced = BTreeSet::new();
    loop {
        let element = sender.element().await;
        if !element.contains("type='error'") {
            break;
        }
        assert!(
            bounced.insert(number(&element)),
            "answered twice: {element}"
        );
    }
    let (sent, outbox, _writing) = bounded("the sender ends", sending).await.unwrap();
    let written = outbox.meter().stanzas_out() as usize;
    until("the deaf one is gone", || strict.metrics.components() == 0).await;
    while written + bounced.len() < sent {
        assert!(bounced.insert(number(&sender.element().await)));
    }
    assert_eq!(written + bounced.len(), sent);
    assert_eq!(
        bounced,
        (written..sent).collect(),
        "the first were written, the rest answered"
    );
    drop(stalled);
}

/// However and whenever the receiver disconnects, each stanza is either written or bounced.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn contract_d1_each_stanza_is_written_or_bounced_when_the_receiver_disconnects() {
    const COUNT: usize = 20_000;
    for seed in 0..12 {
        let strict =
            |config: &mut ListenerConfig| config.flush_timeout = Duration::from_millis(500);
        let fixture = Fixture::configured(strict).await;
        fixture
            .switch
            .drops_unacknowledged
            .store(true, Ordering::Relaxed);
        let mut receiver = fixture.connect("b.example").await;
        let outbox = fixture.switch.outbox("b.example").unwrap();
        let sender = fixture.connect("a.example").await;
        let (mut sender, mut writing) = sender.split();
        let sending = tokio::spawn(async move {
            let text: String = (0..COUNT)
                .map(|n| message("a.example", "b.example", n))
                .collect();
            writing.write_all(text.as_bytes()).await.unwrap();
            writing
        });
        for number in 0..seed * seed * 40 {
            assert_eq!(
                receiver.element().await,
                message("a.example", "b.example", number)
            );
        }
        match seed % 4 {
            // Closing with unread input sends a reset.
            0 => drop(receiver),
            1 => receiver.reset(),
            2 => receiver.send("</stream:stream>").await,
            _ => receiver.send("<broken></mismatch>").await,
        }
        let mut bounced = BTreeSet::new();
        loop {
            let accounted = bounced.len();
            tokio::select! {
                element = sender.element() => {
                    assert!(element.contains("type='error'"), "{element}");
                    assert!(bounced.insert(number(&element)), "seed {seed}: answered twice");
                }
                () = until("the rest is written", || {
                    accounted + outbox.meter().stanzas_out() as usize >= COUNT
                }) => break,
            }
        }
        // The written stanzas precede the bounced ones.
        let written = outbox.meter().stanzas_out() as usize;
        assert_eq!(bounced, (written..COUNT).collect(), "seed {seed}");
        assert_eq!(fixture.switch.unbounced.load(Ordering::Relaxed), 0);
        bounded("the sender ends", sending).await.unwrap();
    }
}

async fn contract_d1_only_whole_stanzas_of_a_disconnected_sender_are_routed(setup: Setup) {
    let fixture = setup.start().await;
    let mut receiver = fixture.connect("b.example").await;
    for cut in [1, 30, 60, 90] {
        let mut sender = fixture.connect("a.example").await;
        let text: String = (0..1000)
            .map(|n| message("a.example", "b.example", n))
            .collect();
        sender.send(&text[..text.len() - cut]).await;
        drop(sender);
        let last = message("a.example", "b.example", 999);
        let whole = 1000 - cut.div_ceil(last.len());
        for number in 0..whole {
            assert_eq!(
                receiver.element().await,
                message("a.example", "b.example", number)
            );
        }
        until("the sender is gone", || fixture.metrics.components() == 1).await;
    }
    receiver.send("</stream:stream>").await;
    assert_eq!(receiver.next().await, Event::End, "nothing else had come");
}

async fn contract_g3_unread_errors_are_bounded_in_total(setup: Setup) {
    const SENDERS: usize = 10;
    const BUDGET: usize = 1024 * 1024;
    let account = Arc::new(OutboxAccount::new(BUDGET));
    let fixture = setup.apply(Fixture::accounted(&account));
    let mut stalled = Vec::new();
    for number in 0..SENDERS {
        let name = format!("deaf{number}.example");
        let (client, mut writing) = fixture.connect(&name).await.split();
        let outbox = fixture.switch.outbox(&name).unwrap();
        let sending = tokio::spawn(async move {
            // Each of these causes an error of more than ten times its size.
            let bad = "<message/>".repeat(1000);
            while writing.write_all(bad.as_bytes()).await.is_ok() {}
        });
        stalled.push((client, outbox, sending));
    }
    until("nobody is read any more", || {
        let mut holdups = stalled
            .iter()
            .map(|(_, outbox, _)| outbox.meter().block_reason());
        holdups.all(|it| it == Some(BlockReason::Replies))
    })
    .await;
    let held = account.held();
    assert!(held < 3 * BUDGET, "{held}");
    // Reading resumes once the client consumes its errors.
    let (mut client, _, sending) = stalled.pop().unwrap();
    for _ in 0..40_000 {
        assert!(client.element().await.contains("<bad-request "));
    }
    sending.abort();
}

async fn contract_d4_unread_errors_stop_the_reader(setup: Setup) {
    let small = |config: &mut ListenerConfig| {
        config.outbox.soft = 16 * 1024;
        config.outbox.hard = 64 * 1024;
    };
    let fixture = setup.configured(small).await;
    let client = fixture.connect("a.example").await;
    let outbox = fixture.switch.outbox("a.example").unwrap();
    let (mut client, mut writing) = client.split();
    // Each of these causes an error that is larger than itself.
    let bad = "<message from='a.example'/>".repeat(1000);
    let sending = tokio::spawn(async move {
        for _ in 0..80 {
            writing.write_all(bad.as_bytes()).await.unwrap();
        }
        writing
    });
    until("the replies pile up", || outbox.is_overfull()).await;
    for _ in 0..80_000 {
        assert!(client.element().await.contains("<bad-request "));
        // The limit, and the replies to one batch of stanzas.
        assert!(
            outbox.queued_bytes() < 1024 * 1024,
            "{}",
            outbox.queued_bytes()
        );
    }
    bounded("the sender ends", sending).await.unwrap();
}

/// This router never breaks a deadlock with a timeout.
async fn contract_d4_huge_stanzas_cross_without_a_stall(setup: Setup) {
    const COUNT: usize = 6;
    let fixture = setup.configured(|it| it.max_stanza_size = 8 << 20).await;
    let body = "x".repeat(6 << 20);
    let huge = |from, to, number| message(from, to, number).replace("Hello", &body);
    let exchange = async |own, other| {
        let (mut client, mut writing) = fixture.connect(own).await.split();
        until("the other side", || fixture.switch.outbox(other).is_some()).await;
        let sending = async {
            for number in 0..COUNT {
                let stanza = huge(own, other, number);
                writing.write_all(stanza.as_bytes()).await.unwrap();
            }
        };
        let receiving = async {
            for number in 0..COUNT {
                assert!(client.element().await == huge(other, own, number));
            }
        };
        tokio::join!(sending, receiving);
        (client, writing)
    };
    tokio::join!(
        exchange("a.example", "b.example"),
        exchange("b.example", "a.example")
    );
}
