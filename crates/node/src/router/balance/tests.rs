use super::*;
use crate::stanzas::stanzas_in;

fn bot() -> Domain {
    Domain::prepare("bot.example").unwrap()
}

/// Instance `n` is the `n`th oldest, and two instances share each node.
fn candidates(policy: Policy, instances: &[u64]) -> Vec<Candidate> {
    let candidate = |n: &u64| Candidate {
        node: NodeId(11 * (1 + n / 2)),
        id: RegistrationId(*n),
        instance: InstanceId((NodeId(11 * (1 + n / 2)), RegistrationId(*n))),
        placement: Placement {
            policy,
            ..Placement::default()
        },
        rank: Some(Rank {
            order: *n,
            slot: *n as u32,
        }),
        is_reachable: true,
        is_held: false,
        is_heir: false,
    };
    instances.iter().map(candidate).collect()
}

fn choice(candidates: &[Candidate], xml: &str) -> Option<u64> {
    let selector = Selector::new(&bot(), candidates, None, true)?;
    let index = selector.choose(&bot(), xml.as_bytes(), &stanzas_in(xml.as_bytes())[0])?;
    Some(candidates[index].id.0)
}

#[test]
fn contract_r2_b1_traffic_spreads_and_only_the_lost_share_moves() {
    for policy in [Policy::Local, Policy::Sender, Policy::Recipient] {
        let (hashed, other) = if policy == Policy::Recipient {
            ("to", "from")
        } else {
            ("from", "to")
        };
        let mut shares = [0; 4];
        for user in 0..2000 {
            let xml = format!("<message {hashed}='é{user}@bot.example' {other}='a@bot.example'/>");
            let respelled = format!(
                "<presence {hashed}='&#xC9;{user}@BOT.example/r' {other}='b@bot.example'/>"
            );
            let before = choice(&candidates(policy, &[0, 1, 2, 3]), &xml);
            shares[before.unwrap() as usize] += 1;
            assert_eq!(
                choice(&candidates(policy, &[3, 1, 0, 2]), &respelled),
                before
            );
            assert_eq!(
                choice(&candidates(policy, &[0, 2, 3]), &xml) == before,
                before != Some(1)
            );
        }
        assert!(
            shares.iter().all(|it| (430..570).contains(it)),
            "{policy}: {shares:?}"
        );
    }
}

#[test]
fn contract_b1_only_the_table_promotes_a_standby() {
    let mut all = candidates(Policy::Standby, &[4, 1, 2]);
    all[1].is_reachable = false;
    assert_eq!(choice(&all, "<message/>"), Some(1));
    all[1].placement.is_draining = true;
    assert_eq!(choice(&all, "<message/>"), Some(2));
    all.iter_mut().for_each(|it| it.rank = None);
    assert_eq!(choice(&all, "<message/>"), None);
}

#[test]
fn contract_b2_a_response_follows_the_tag_of_its_own_domain() {
    let mut all = candidates(Policy::Standby, &[0, 1, 2]);
    all[0].placement.is_draining = true;
    let tagged = |domain: &str, kind: &str| {
        let (xml, mut out) = (format!("<iq type='{kind}' id=\"a'&amp;\"/>"), Vec::new());
        let tag = Tag::new(&Domain::prepare(domain).unwrap(), all[2].instance);
        tag.write(xml.as_bytes(), &stanzas_in(xml.as_bytes())[0], &mut out);
        String::from_utf8(out).unwrap()
    };
    assert_eq!(choice(&all, &tagged("bot.example", "error")), Some(2));
    assert_eq!(choice(&all, &tagged("bot.example", "get")), Some(1));
    assert_eq!(choice(&all, &tagged("other.example", "result")), Some(0));
    assert_eq!(choice(&all[..1], &tagged("bot.example", "result")), None);

    let mut bytes = tagged("bot.example", "result").into_bytes();
    let stanza = stanzas_in(&bytes)[0];
    assert_eq!(Tag::remove(&mut bytes, &stanza).unwrap(), b"a'&amp;");
    assert_eq!(
        bytes,
        format!("<iq type='result' id=\"a'&amp;\"{:22}/>", "").as_bytes()
    );
}

#[test]
fn contract_b1_only_a_server_delegates_for_a_user() {
    for policy in [Policy::Local, Policy::Sender] {
        let all = candidates(policy, &[0, 1, 2, 3]);
        let of = |from: &str| choice(&all, &format!("<message from='{from}'/>"));
        for user in 0..40 {
            let wrapped = |from: &str, version: u8| {
                let xml = format!(
                    "<iq type='set' from='{from}'><d:delegation xmlns:d='urn:xmpp:delegation:{version}'>\
                     <forwarded xmlns='urn:xmpp:forward:0'><iq xmlns='jabber:client' \
                     from='&#x55;{user}@chat.example/a&amp;b'/></forwarded></d:delegation></iq>"
                );
                choice(&all, &xml)
            };
            let own = of(&format!("u{user}@chat.example"));
            assert_eq!([1, 2].map(|it| wrapped("chat.example", it)), [own; 2]);
            assert_eq!(wrapped("eve@chat.example", 2), of("eve@chat.example"));
        }
    }
}

/// Releases must agree on these values, or traffic moves and responses are lost during an upgrade.
#[test]
fn contract_b1_b2_golden_choices_and_tags() {
    for (policy, expected) in [
        (Policy::Local, "44323044211414222330420001032231"),
        (Policy::Sender, "41221340131104101220244300442442"),
        (Policy::Recipient, "31020122240110441020012301213340"),
    ] {
        let all = candidates(policy, &[0, 1, 2, 3, 4]);
        let chosen = (0..32).map(|user| {
            let xml =
                format!("<message from='u{user}@chat.example/a' to='r{user}@bot.example/b'/>");
            choice(&all, &xml).unwrap().to_string()
        });
        assert_eq!(chosen.collect::<String>(), expected, "{policy}");
    }
    let (xml, mut out) = (b"<iq id='1'/>", Vec::new());
    let tag = Tag::new(&bot(), InstanceId((NodeId(11), RegistrationId(7))));
    tag.write(xml, &stanzas_in(xml)[0], &mut out);
    assert_eq!(
        String::from_utf8(out).unwrap(),
        "<iq id='swyd-faaba128faef72f3-1'/>"
    );
}

#[test]
fn contract_b2_an_instances_id_outranks_the_same_id_of_a_former_heir() {
    let mut both = candidates(Policy::Sender, &[0, 2]);
    (both[0].instance, both[1].instance) = (both[1].instance, both[0].instance);
    let selector = Selector::new(&bot(), &both, None, true).unwrap();
    for (index, candidate) in both.iter().enumerate() {
        let tag = Tag::new(&bot(), candidate.instance);
        let found = selector.tags.iter().find(|it| it.0 == tag);
        assert_eq!(found.unwrap().1, index);
    }
}
