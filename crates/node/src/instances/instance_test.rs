use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use switchyard_listener::{Delivery, Domain, Timestamp};
use switchyard_registry::{InstanceId, NodeId, RegistrationId};
use tokio::time::Instant;

use super::instance::{DrainStep, InstanceState, Requester};
use super::tag::Tag;
use crate::stanzas::{FramedDelivery, StanzaBuffer, stanzas_in};

const SECOND: Duration = Duration::from_secs(1);

fn tag() -> Tag {
    let instance = InstanceId((NodeId(1), RegistrationId(1)));
    Tag::new(&Domain::prepare("a.test").unwrap(), instance)
}

/// The instance receives `xml`. Returns what it reads, if that differs.
fn receive(instance: &mut InstanceState, xml: &[u8], now: Instant) -> Option<Bytes> {
    let mut delivery = FramedDelivery::from(Delivery::reply(Bytes::copy_from_slice(xml), 1));
    assert_eq!(instance.receive(&mut delivery, || now)?, xml);
    assert_eq!(delivery.stanzas(), stanzas_in(&delivery.bytes));
    Some(delivery.into_delivery().bytes)
}

/// Sends a request, and returns the response to it.
fn send_request(
    instance: &mut InstanceState,
    id: u32,
    requester: Requester,
    now: Instant,
) -> Vec<u8> {
    let xml = format!("<iq type='get' id='{id}'/>").into_bytes();
    let sent = instance.send(&xml, &stanzas_in(&xml), |_| requester, now);
    let sent = sent.map_or(xml, |it| it.into_parts().0.into());
    let mut restored = Delivery::reply(sent.clone().into(), 1).into();
    instance.untag(&mut restored);
    assert_eq!(restored.bytes, format!("<iq type='get' id='{id}'/>"));
    let sent = String::from_utf8(sent).unwrap();
    sent.replace("'get'", "'result'").into_bytes()
}

#[test]
fn contract_b2_b5_a_drain_waits_for_every_response_tagged_or_not() {
    for seed in 0..200 {
        let (mut rng, start) = (Rng::with_seed(seed), Instant::now());
        let (mut instance, mut open) = (InstanceState::default(), Vec::new());
        let (drain_at, deadline) = (rng.u32(..20), start + 100 * SECOND);
        let mut last_busy = drain_at + 1;
        for second in 0.. {
            let now = start + second * SECOND;
            if second < 20 && rng.u8(..4) == 0 {
                let requester = rng.choice([Requester::Sole(tag()), Requester::Tagged(tag())]);
                open.push((
                    second,
                    send_request(&mut instance, second, requester.unwrap(), now),
                ));
            }
            if !open.is_empty() {
                last_busy = last_busy.max(second);
                if rng.u8(..8) == 0 {
                    let (id, response) = open.swap_remove(rng.usize(..open.len()));
                    let mut written = Delivery::reply(response.clone().into(), 1);
                    if let Some(restored) = receive(&mut instance, &response, now) {
                        assert_eq!(restored, format!("<iq type='result' id='{id}'/>"));
                        written.bytes = restored;
                        instance.retag(&mut written, &Domain::prepare("a.test").unwrap(), now);
                    }
                    assert_eq!(written.bytes, response);
                }
            }
            if second < drain_at {
                continue;
            }
            instance.drain(deadline);
            match instance.poll_drain(true, false, now) {
                DrainStep::Wait(until) => {
                    assert!(now < until && second <= last_busy, "seed {seed}")
                }
                DrainStep::Close => {
                    assert!(open.is_empty() && second == last_busy + 1, "seed {seed}");
                    break;
                }
                DrainStep::TimedOut => {
                    assert_eq!(now, deadline, "seed {seed}");
                    break;
                }
            }
        }
    }
}

#[test]
fn contract_b2_p2_unwritten_responses_get_a_tag_only_up_to_the_last_tagged_one() {
    let (mut instance, now) = (InstanceState::default(), Instant::now());
    let returned = |instance: &InstanceState, since| {
        let xml = "<message id='1'/><iq type='result' id='1'/><iq type='get' id='1'/>";
        let mut delivery = Delivery {
            since,
            ..Delivery::reply(xml.into(), 3)
        };
        instance.retag(&mut delivery, &Domain::prepare("a.test").unwrap(), now);
        let tag_of = |it| Tag::of(&delivery.bytes, it);
        let stanzas = stanzas_in(&delivery.bytes);
        stanzas.iter().map(tag_of).collect::<Vec<_>>()
    };
    let response = send_request(&mut instance, 1, Requester::Tagged(tag()), now);
    let before = Timestamp::now();
    assert_eq!(returned(&instance, before), [None; 3]);
    receive(&mut instance, &response, now).unwrap();
    assert_eq!(returned(&instance, before), [None, Some(tag()), None]);
    let received = Timestamp::now();
    let later = std::iter::repeat_with(Timestamp::now).find(|it| *it != received);
    assert_eq!(returned(&instance, later.unwrap()), [None; 3]);
}

#[test]
fn contract_b5_unanswered_requests_expire() {
    let (mut instance, start) = (InstanceState::default(), Instant::now());
    (0..5000).for_each(|id| {
        drop(send_request(
            &mut instance,
            id,
            Requester::Tagged(tag()),
            start,
        ))
    });
    instance.drain(start + 600 * SECOND);
    let is_closed = |second: &u32| {
        instance.poll_drain(true, false, start + *second * SECOND) == DrainStep::Close
    };
    assert_eq!((0..600).find(is_closed), Some(120));
}

#[test]
fn contract_b5_a_drain_waits_for_more_requests_than_its_list_holds() {
    let (mut instance, start) = (InstanceState::default(), Instant::now());
    let sole = Requester::Sole(tag());
    let mut responses: Vec<_> = (0..2000)
        .map(|id| send_request(&mut instance, id, sole, start))
        .collect();
    let last = responses.pop().unwrap();
    receive(&mut instance, &responses.concat(), start);
    instance.drain(start + 600 * SECOND);
    let is_closed = |second: &u32| {
        let now = start + *second * SECOND;
        if *second == 50 {
            receive(&mut instance, &last, now);
        }
        instance.poll_drain(true, false, now) == DrainStep::Close
    };
    assert_eq!((0..600).find(is_closed), Some(51));
}

#[test]
fn contract_b2_an_id_that_looks_tagged_comes_back_unchanged() {
    let (mut tagged, now) = (StanzaBuffer::default(), Instant::now());
    let other = Tag::new(
        &Domain::prepare("a.test").unwrap(),
        InstanceId((NodeId(9), RegistrationId(9))),
    );
    let plain = b"<iq type='get' id='1'/>";
    other.write(plain, &stanzas_in(plain)[0], &mut tagged);
    let tagged = String::from_utf8(tagged.into_parts().0.into()).unwrap();
    for request in [tagged.replace("swyd", "&#115;wyd"), tagged.clone()] {
        let (mut instance, request) = (InstanceState::default(), request.as_bytes());
        let sent = instance.send(
            request,
            &stanzas_in(request),
            |_| Requester::Sole(tag()),
            now,
        );
        let sent = String::from_utf8(sent.expect("it needs a tag").into_parts().0.into()).unwrap();
        let response = sent
            .replace("&#115;", "s")
            .replace("'get'", "'result'")
            .into_bytes();
        assert_eq!(Tag::of(&response, &stanzas_in(&response)[0]), Some(tag()));
        let restored = receive(&mut instance, &response, now).unwrap();
        assert_eq!(Tag::of(&restored, &stanzas_in(&restored)[0]), Some(other));
    }
}
