//! Payloads about the router itself: Service Discovery information (XEP-0030), Software Version
//! (XEP-0092) and uptime (XEP-0012). A ping (XEP-0199) gets an empty result.

use std::io;
use std::time::Duration;

use quick_xml::events::BytesText;

use super::disco_items;
use super::iq::PayloadWriter;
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

/// Writes identity and features (contract H1: the identity that MongooseIM has), and the contact
/// addresses (XEP-0157) if there are any.
pub(super) fn write_disco_info(
    writer: &mut PayloadWriter,
    contacts: &[ServerInfo],
) -> io::Result<()> {
    writer
        .create_element("query")
        .with_attribute(("xmlns", DISCO_INFO_NS))
        .write_inner_content(|query| {
            query
                .create_element("identity")
                .with_attributes([
                    ("category", "server"),
                    ("type", "im"),
                    ("name", "Switchyard"),
                ])
                .write_empty()?;
            for feature in FEATURES {
                query
                    .create_element("feature")
                    .with_attribute(("var", feature))
                    .write_empty()?;
            }
            if contacts.is_empty() {
                Ok(())
            } else {
                write_contacts(query, contacts)
            }
        })?;
    Ok(())
}

/// The extended information form of XEP-0157 (XEP-0128).
fn write_contacts(writer: &mut PayloadWriter, contacts: &[ServerInfo]) -> io::Result<()> {
    writer
        .create_element("x")
        .with_attributes([("xmlns", "jabber:x:data"), ("type", "result")])
        .write_inner_content(|form| {
            let form_type = ["http://jabber.org/network/serverinfo".to_owned()];
            write_field(form, "FORM_TYPE", "hidden", &form_type)?;
            for contact in contacts {
                write_field(form, &contact.name, "list-multi", &contact.urls)?;
            }
            Ok(())
        })?;
    Ok(())
}

fn write_field(
    writer: &mut PayloadWriter,
    name: &str,
    kind: &str,
    values: &[String],
) -> io::Result<()> {
    writer
        .create_element("field")
        .with_attributes([("var", name), ("type", kind)])
        .write_inner_content(|field| {
            for value in values {
                field
                    .create_element("value")
                    .write_text_content(BytesText::new(value))?;
            }
            Ok(())
        })?;
    Ok(())
}

/// Writes name and version of this software.
pub(super) fn write_version(writer: &mut PayloadWriter) -> io::Result<()> {
    writer
        .create_element("query")
        .with_attribute(("xmlns", VERSION_NS))
        .write_inner_content(|query| {
            query
                .create_element("name")
                .write_text_content(BytesText::new("Switchyard"))?;
            query
                .create_element("version")
                .write_text_content(BytesText::new(env!("CARGO_PKG_VERSION")))?;
            Ok(())
        })?;
    Ok(())
}

/// Writes the uptime in whole seconds.
pub(super) fn write_uptime(writer: &mut PayloadWriter, uptime: Duration) -> io::Result<()> {
    let seconds = uptime.as_secs().to_string();
    writer
        .create_element("query")
        .with_attributes([("xmlns", UPTIME_NS), ("seconds", seconds.as_str())])
        .write_empty()?;
    Ok(())
}
