//! Reading and building presence.

use super::*;

fn request(xml: &str) -> Option<(Arc<Occupant>, UserRequest)> {
    UserRequest::parse(xml.as_bytes(), &stanzas_in(xml.as_bytes())[0])
}

fn join(xml: &str) -> Presence {
    match request(xml) {
        Some((_, UserRequest::Join(it))) => it,
        _ => panic!("not a join: {xml}"),
    }
}

#[test]
fn contract_j2_a_replayed_join_keeps_everything_but_the_history() {
    let join = join(&format!(
        "<presence from='U@a.test/r' to=\"R@b.test/o'n\" id='1' xmlns:m='{MUC}'><show>dnd</show>\
         <m:x><m:history seconds='9'/><m:password>a&amp;<![CDATA[<]]></m:password></m:x>\
         <e xmlns='urn:e'><x xmlns='{MUC}'/></e></presence>"
    ));
    assert_eq!(
        join.renamed("n'\"&").unwrap().xml,
        format!(
            "<presence from='U@a.test/r' to=\"r@b.test/n&apos;&quot;&amp;\" id='1' xmlns:m='{MUC}'>\
             <show>dnd</show><e xmlns='urn:e'><x xmlns='{MUC}'/></e><x xmlns='{MUC}'>\
             <history maxchars='0' maxstanzas='0'/><password>a&amp;&lt;</password></x></presence>"
        )
    );
    assert_eq!(
        join.leave(),
        "<presence type='unavailable' from='U@a.test/r' to='R@b.test/o&apos;n'/>"
    );
}

#[test]
fn contract_j4_a_long_join_is_reduced_to_its_addresses_and_password() {
    let status = "x".repeat(MAX_STANZA);
    let join = join(&format!(
        "<presence from='u@a.test/r' to='r@b.test/n'><status>{status}</status>\
         <x xmlns='{MUC}'><password>p</password></x></presence>"
    ));
    assert_eq!(
        join.xml,
        format!(
            "<presence from='u@a.test/r' to='r@b.test/n'><x xmlns='{MUC}'>\
             <history maxchars='0' maxstanzas='0'/><password>p</password></x></presence>"
        )
    );
}

#[test]
fn contract_j1_spellings_of_one_address_are_one_occupant() {
    let [one, same, other] = [
        "from='u@a.test/r' to='r@b.test/n'",
        "from='U@A.test/&#114;' to='R@B.test'",
        "from='u@a.test/R' to='r@b.test/n'",
    ]
    .map(|it| {
        request(&format!("<presence type='unavailable' {it}/>"))
            .unwrap()
            .0
    });
    assert!(one == same && one != other);
}

#[test]
fn contract_u6_a_rooms_own_presence_is_not_a_join() {
    let (request, report) = (
        format!("<x xmlns='{MUC}'/>"),
        format!("<x xmlns='{MUC_USER}'/>"),
    );
    for (attributes, children, expected) in [
        ("", request.clone(), true),
        ("type='unavailable'", request.clone(), false),
        ("", String::new(), false),
        ("", report.clone(), false),
        ("", request + &report, false),
    ] {
        let xml = format!(
            "<presence from='a@a.test/a' to='b@b.test/b' {attributes}>{children}</presence>"
        );
        let found = is_join(xml.as_bytes(), &stanzas_in(xml.as_bytes())[0]);
        assert_eq!(found, expected, "{xml}");
    }
}
