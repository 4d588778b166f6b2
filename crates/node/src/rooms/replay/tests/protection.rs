//! Rooms that have a password or are members-only.

use switchyard_listener::Tree;

use super::fixture::{MUC, ROOM, Takeover, error, join, message, present};

const PASSWORD: &str = "<password>p</password>";

#[derive(Debug, Clone, Copy, PartialEq)]
enum Setting {
    Open,
    Password,
    MembersOnly,
}

/// What a service does with a request for the features of a room.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Discovery {
    /// Like jabber-muc.
    ListsSettings,
    /// Like biboumi.
    ListsNothing,
    Ignored,
}

/// A room that sends no status 201.
struct Room {
    discovery: Discovery,
    setting: Setting,
    /// The first is its owner.
    occupants: Vec<String>,
    appoints_owner: bool,
    messages: usize,
}

impl Room {
    fn new(discovery: Discovery, setting: Setting, occupants: &[&str]) -> Self {
        let occupants = occupants.iter().map(ToString::to_string).collect();
        Self {
            discovery,
            setting,
            occupants,
            appoints_owner: true,
            messages: 0,
        }
    }

    fn serve(&mut self, takeover: &mut Takeover) {
        for _ in 0..60 {
            for stanza in std::mem::take(&mut takeover.inbox) {
                self.handle(&stanza)
                    .iter()
                    .for_each(|xml| takeover.room_sends(xml));
            }
            takeover.step();
        }
    }

    fn handle(&mut self, xml: &str) -> Vec<String> {
        let stanza = Tree::read(xml.as_bytes()).unwrap();
        let (user, _) = stanza.attribute("from").unwrap().split_once('@').unwrap();
        match stanza.attribute("type") {
            Some("groupchat") => self.messages += 1,
            Some("unavailable") => self.occupants.retain(|other| other != user),
            Some("get") if xml.contains("disco#info") && self.discovery != Discovery::Ignored => {
                let feature = match self.setting {
                    _ if self.discovery == Discovery::ListsNothing => "muc_nonanonymous",
                    Setting::Open => "muc_unsecure",
                    Setting::Password => "muc_passwordprotected",
                    Setting::MembersOnly => "muc_membersonly",
                };
                return vec![format!(
                    "<iq type='result' id='{}' from='{ROOM}' to='{user}@a.test/r'>\
                     <query xmlns='http://jabber.org/protocol/disco#info'><feature var='{feature}'/></query></iq>",
                    stanza.attribute("id").unwrap()
                )];
            }
            Some(_) => {}
            None if self.setting == Setting::Password && !xml.contains(PASSWORD) => {
                return vec![error(user, "", "not-authorized")];
            }
            None => {
                let item = match self.setting {
                    _ if self.occupants.is_empty() && self.appoints_owner => {
                        "<item affiliation='admin' role='moderator'/>"
                    }
                    Setting::MembersOnly => "<item affiliation='member'/>",
                    _ => "<item affiliation='none'/>",
                };
                let listed =
                    |other| format!("<presence from='{ROOM}/{other}' to='{user}@a.test/r'/>");
                let list = Vec::from_iter(
                    self.occupants
                        .iter()
                        .map(listed)
                        .chain([present(user, item)]),
                );
                self.occupants.push(user.to_owned());
                return list;
            }
        }
        Vec::new()
    }

    /// Each user joins with the given password.
    fn entered_by(&mut self, users: &[(&str, &str)]) -> Takeover {
        let mut takeover = Takeover::of(&[], "").started();
        for (user, password) in users {
            takeover.user_sends(&join(user, password));
            self.serve(&mut takeover);
        }
        takeover
    }

    /// Takes over after a pause in which Amy writes, and returns whether she is back.
    fn takes_over(mut self, takeover: &mut Takeover, pause: u32) -> bool {
        takeover.to_users.clear();
        takeover.move_to_another_node();
        takeover.user_sends(&message("secret"));
        takeover.wait(pause);
        self.serve(takeover);
        let is_back = self.occupants.iter().any(|user| user == "amy");
        let own = takeover
            .to_users
            .iter()
            .filter(|xml| xml.contains("to='amy@") && xml.contains("'110'"));
        let is_told = Vec::from_iter(own.map(|xml| xml.contains("lost its password")));
        assert_eq!(is_told, [!is_back]);
        assert_eq!(
            [self.messages, takeover.bounced.len()],
            [is_back, !is_back].map(usize::from)
        );
        is_back
    }
}

fn form(field: &str) -> String {
    format!(
        "<iq type='set' id='1' from='amy@a.test/r' to='{ROOM}'><query xmlns='{MUC}#owner'>\
         <x xmlns='jabber:x:data' type='submit'><field var='muc#roomconfig_{field}'><value>1</value></field></x></query></iq>"
    )
}

fn announcement(content: &str) -> String {
    format!("<message type='groupchat' from='{ROOM}' to='amy@a.test/r'>{content}</message>")
}

#[test]
fn contract_j6_nobody_returns_to_a_room_that_has_lost_a_later_protection() {
    use {Discovery::*, Setting::*};
    let all = &[ListsSettings, ListsNothing, Ignored][..];
    let changed = announcement(&format!("<x xmlns='{MUC}#user'><status code='104'/></x>"));
    for (setting, evidence, services) in [
        (Password, form("passwordprotectedroom"), all),
        (MembersOnly, form("membersonly"), all),
        (Password, join("bob", PASSWORD), all),
        (Password, join("eve", ""), all),
        (
            Password,
            announcement("<body>Mode #a [-t+k key] by amy</body>"),
            all,
        ),
        (
            MembersOnly,
            announcement("<body>Mode #a [+i] by amy</body>"),
            all,
        ),
        (MembersOnly, changed, &[ListsSettings]),
    ] {
        for discovery in services {
            let mut old = Room::new(*discovery, Open, &[]);
            let mut takeover = old.entered_by(&[("amy", "")]);
            old.setting = setting;
            match evidence.starts_with("<message") {
                true => takeover.room_sends(&evidence),
                false => takeover.user_sends(&evidence),
            }
            old.serve(&mut takeover);
            let is_back = Room::new(*discovery, Open, &[]).takes_over(&mut takeover, 5);
            assert!(!is_back, "{discovery:?} {evidence}");
        }
    }
}

#[test]
fn contract_j6_an_empty_room_that_admits_an_outsider_is_no_longer_members_only() {
    for (setting, is_back) in [(Setting::Open, false), (Setting::MembersOnly, true)] {
        let mut old = Room::new(Discovery::ListsNothing, Setting::Open, &[]);
        let mut takeover = old.entered_by(&[("amy", "")]);
        takeover.user_sends(&form("membersonly"));
        old.serve(&mut takeover);
        let new = Room {
            appoints_owner: false,
            ..Room::new(old.discovery, setting, &[])
        };
        assert_eq!(new.takes_over(&mut takeover, 0), is_back, "{setting:?}");
    }
}

#[test]
fn contract_j6_a_room_is_rejoined_if_it_has_what_it_had() {
    use {Discovery::*, Setting::*};
    let (keyed, mixed) = (
        &[("amy", PASSWORD)][..],
        &[("amy", ""), ("bob", PASSWORD)][..],
    );
    for (discovery, (before, after), others, users, is_back) in [
        (ListsSettings, (Password, Password), &[][..], keyed, true),
        (ListsSettings, (MembersOnly, MembersOnly), &[], mixed, true),
        (
            ListsSettings,
            (MembersOnly, Open),
            &["op"],
            &mixed[..1],
            false,
        ),
        (ListsSettings, (Password, Open), &["op"], keyed, false),
        (ListsNothing, (Password, Password), &["op"], keyed, true),
        (Ignored, (Password, Password), &["op"], keyed, true),
        (ListsNothing, (Password, Open), &[], keyed, false),
        // Bob's password was never needed.
        (ListsSettings, (Open, Open), &[], mixed, true),
        (ListsNothing, (Open, Open), &["op"], mixed, true),
    ] {
        let mut takeover = Room::new(discovery, before, others).entered_by(users);
        let outcome = Room::new(discovery, after, others).takes_over(&mut takeover, 0);
        assert_eq!(
            outcome, is_back,
            "{discovery:?} {before:?} {after:?} {others:?}"
        );
    }
}

#[test]
fn contract_j6_a_protection_that_was_removed_or_never_granted_is_not_expected() {
    for before in [Setting::Password, Setting::Open] {
        let mut old = Room::new(Discovery::ListsSettings, before, &[]);
        let mut takeover = old.entered_by(&[("amy", PASSWORD)]);
        old.setting = Setting::Open;
        takeover.user_sends(&form("membersonly"));
        old.serve(&mut takeover);
        assert!(Room::new(old.discovery, Setting::Open, &[]).takes_over(&mut takeover, 0));
    }
}

#[test]
fn contract_j6_a_join_that_the_gateway_completes_after_its_leave_is_left_again() {
    let mut takeover = Takeover::of(&["amy", "bob"], PASSWORD).started();
    takeover.room_sends(&present("amy", "<status code='201'/>"));
    takeover.wait(5);
    takeover.inbox.clear();
    takeover.room_sends(&present("bob", ""));
    takeover.step();
    assert_eq!(takeover.presence("bob"), ["removed"]);
    assert!(
        takeover
            .inbox
            .concat()
            .contains("type='unavailable' from='bob@")
    );
}
