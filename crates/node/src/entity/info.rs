//! Payloads about the router itself: Service Discovery information (XEP-0030), Software Version
//! (XEP-0092) and uptime (XEP-0012). A ping (XEP-0199) gets an empty result.

use std::time::Duration;

use quick_xml::escape::escape;

use super::disco_items;
use crate::config::ServerInfo;

pub(super) const DISCO_INFO_NS: &str = "http://jabber.org/protocol/disco#info";
pub(super) const PING_NS: &str = "urn:xmpp:ping";
pub(super) const VERSION_NS: &str = "jabber:iq:version";
pub(super) const UPTIME_NS: &str = "jabber:iq:last";

/// The supported features, sorted.
const FEATURES: [&str; 6] = [
    DISCO_INFO_NS,
    disco_items::DISCO_ITEMS_NS,
    disco_items::RSM_NS,
    UPTIME_NS,
    VERSION_NS,
    PING_NS,
];

/// The identity (contract H1: the one that MongooseIM has), the features, and the contact addresses
/// (XEP-0157) if there are any.
pub(super) fn disco_info(contacts: &[ServerInfo]) -> String {
    let mut xml = r#"<identity category="server" type="im" name="Switchyard"/>"#.to_owned();
    xml.extend(FEATURES.map(|feature| format!(r#"<feature var="{feature}"/>"#)));
    if !contacts.is_empty() {
        let form_type = ["http://jabber.org/network/serverinfo".to_owned()];
        xml += r#"<x xmlns="jabber:x:data" type="result">"#;
        xml += &field("FORM_TYPE", "hidden", &form_type);
        xml.extend(
            contacts
                .iter()
                .map(|it| field(&it.name, "list-multi", &it.urls)),
        );
        xml += "</x>";
    }
    format!(r#"<query xmlns="{DISCO_INFO_NS}">{xml}</query>"#)
}

fn field(name: &str, kind: &str, values: &[String]) -> String {
    let value = |text: &String| format!("<value>{}</value>", escape(text.as_str()));
    let (name, values) = (escape(name), String::from_iter(values.iter().map(value)));
    format!(r#"<field var="{name}" type="{kind}">{values}</field>"#)
}

pub(super) fn version() -> String {
    let version = concat!("<version>", env!("CARGO_PKG_VERSION"), "</version>");
    format!(r#"<query xmlns="{VERSION_NS}"><name>Switchyard</name>{version}</query>"#)
}

pub(super) fn uptime(uptime: Duration) -> String {
    let seconds = uptime.as_secs();
    format!(r#"<query xmlns="{UPTIME_NS}" seconds="{seconds}"/>"#)
}
