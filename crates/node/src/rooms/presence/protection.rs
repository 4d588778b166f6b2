//! Reads whether a room has a password or is members-only (contract J6).

use switchyard_listener::Tree;

pub(super) const DISCO_INFO: &str = "http://jabber.org/protocol/disco#info";
pub(super) const MUC_OWNER: &str = "http://jabber.org/protocol/muc#owner";

/// How a room keeps others out, as far as a node knows. In a merge, the greater value wins.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Protection {
    /// Zero if only the recorded joins tell anything.
    pub(crate) version: u64,
    pub(crate) password: PasswordUse,
    pub(crate) is_members_only: bool,
    /// The room lists these settings among its features.
    pub(crate) is_advertised: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PasswordUse {
    #[default]
    None,
    /// A user has sent one, which the room may not need.
    Offered,
    Required,
}

/// What one stanza says about a room's protection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ProtectionReport {
    pub(crate) password: Option<bool>,
    pub(crate) members_only: Option<bool>,
}

impl Protection {
    pub(crate) fn is_protected(self) -> bool {
        self.password != PasswordUse::None || self.is_members_only
    }

    /// After the room has said `report`.
    pub(crate) fn with_report(mut self, report: ProtectionReport) -> Self {
        self.password = match report.password {
            Some(true) => PasswordUse::Required,
            Some(false) => PasswordUse::None,
            None => self.password,
        };
        self.is_members_only = report.members_only.unwrap_or(self.is_members_only);
        self
    }

    /// After a user has said `report`. Any user can do that, so it never removes a protection.
    pub(crate) fn with_claim(mut self, report: ProtectionReport) -> Self {
        if report.password == Some(true) {
            self.password = self.password.max(PasswordUse::Offered);
        }
        self.is_members_only |= report.members_only == Some(true);
        self
    }

    /// After the room has listed its `features`. `None` if this room does not tell.
    pub(crate) fn with_features(self, features: ProtectionReport) -> Option<Self> {
        let open = Self {
            version: self.version,
            is_advertised: true,
            ..Self::default()
        };
        (self.is_advertised || features != ProtectionReport::default())
            .then(|| open.with_report(features))
    }

    /// Whether it has each protection of `earlier`.
    pub(crate) fn covers(self, earlier: Self) -> bool {
        self.password >= earlier.password && self.is_members_only >= earlier.is_members_only
    }
}

impl ProtectionReport {
    /// From the result of service discovery (XEP-0045 §6.4).
    pub(crate) fn in_features(iq: &Tree) -> Option<Self> {
        let query = iq.child("query", DISCO_INFO);
        let query = query.filter(|_| iq.attribute("type") == Some("result"))?;
        let mut report = Self::default();
        for feature in query
            .children
            .iter()
            .filter_map(|child| child.attribute("var"))
        {
            match feature {
                "muc_passwordprotected" => report.password = Some(true),
                // The second is jabber-muc's spelling.
                "muc_unsecured" | "muc_unsecure" => report.password = Some(false),
                "muc_membersonly" => report.members_only = Some(true),
                "muc_open" => report.members_only = Some(false),
                _ => {}
            }
        }
        Some(report)
    }

    /// From a submitted configuration form (XEP-0045 §10.2).
    pub(super) fn in_form(iq: &Tree) -> Option<Self> {
        let form = iq.child("query", MUC_OWNER)?.child("x", "jabber:x:data")?;
        let value = |name: &str| {
            let mut fields = form.children.iter();
            let field = fields.find(|field| field.attribute("var") == Some(name))?;
            Some(field.child("value", "jabber:x:data")?.text.trim())
        };
        let flag = |name| value(name).map(|value| matches!(value, "1" | "true"));
        let has_secret = value("muc#roomconfig_roomsecret").map(|secret| !secret.is_empty());
        (form.attribute("type") == Some("submit")).then(|| Self {
            password: flag("muc#roomconfig_passwordprotectedroom").or(has_secret),
            members_only: flag("muc#roomconfig_membersonly"),
        })
    }

    /// From a message in which a room announces a change: status 104, which has no details, or
    /// biboumi's `Mode #channel [+k key] by nick`.
    pub(crate) fn in_announcement(message: &Tree) -> Option<Self> {
        let mut details = message.children.iter().flat_map(|child| &child.children);
        let mut report = Self::default();
        if details.any(|detail| detail.attribute("code") == Some("104")) {
            return Some(report);
        }
        let body = message
            .children
            .iter()
            .find(|child| child.name() == "body")?;
        let modes = body.text.strip_prefix("Mode ")?.split(' ').nth(1)?;
        let mut is_set = true;
        for letter in modes.strip_prefix('[')?.chars() {
            match letter {
                '+' | '-' => is_set = letter == '+',
                'k' => report.password = Some(is_set),
                'i' => report.members_only = Some(is_set),
                _ => {}
            }
        }
        (report != Self::default()).then_some(report)
    }
}
