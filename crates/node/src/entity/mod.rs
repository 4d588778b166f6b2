//! The router's own XMPP entity, which responds to iq requests to the served hosts (contract H).
//!
//! Owns service discovery, ping, version and uptime, and the cached lists of components. Calls
//! `config`, and reads the registry's table through `ComponentTable`. Start at [`Entity`] in this
//! file.

mod disco_items;
mod info;
mod iq;
mod item_cache;

use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use switchyard_listener::{Domain, Outbox, StanzaCondition};
use tokio::time::Instant;

use self::disco_items::PageRequest;
use self::iq::IqRequest;
use self::item_cache::{ComponentTable, ItemCache, ItemListKey};
use crate::config::Disco;

/// Responds to iq requests to the served hosts.
#[derive(Debug)]
pub(crate) struct Entity {
    disco: ArcSwap<Disco>,
    item_cache: ItemCache,
    started: Instant,
}

/// An iq request to a served host.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EntityRequest<'a> {
    /// The served host that the request is addressed to.
    pub(crate) host: &'a Domain,
    /// The whole stanza.
    pub(crate) stanza: &'a [u8],
    /// `iq type='get'`; otherwise 'set'.
    pub(crate) is_get: bool,
    /// The request is addressed to the host itself, not to a JID at it.
    pub(crate) to_bare_host: bool,
    /// The requester is not a component: its JID has a localpart, or it is on a remote server.
    pub(crate) from_user: bool,
    /// The requester is on a remote server.
    pub(crate) from_remote: bool,
}

/// The response to an iq request.
#[derive(Debug)]
pub(crate) enum EntityResponse {
    /// A complete iq result.
    Result(Bytes),
    /// The condition and text of a stanza error.
    Error(StanzaCondition, &'static str),
}

impl Entity {
    /// Creates an entity whose uptime starts now.
    pub(crate) fn new(disco: Disco) -> Self {
        Self {
            disco: ArcSwap::from_pointee(disco),
            item_cache: ItemCache::default(),
            started: Instant::now(),
        }
    }

    /// Applies new discovery settings.
    pub(crate) fn set_disco(&self, disco: Disco) {
        self.disco.store(Arc::new(disco));
    }

    /// Responds to an iq request (contract H1). A long response waits for room in `requester`.
    pub(crate) async fn respond(
        &self,
        request: EntityRequest<'_>,
        table: &Arc<impl ComponentTable>,
        requester: &Outbox,
    ) -> EntityResponse {
        const UNKNOWN: EntityResponse = EntityResponse::Error(
            StanzaCondition::ServiceUnavailable,
            "the router offers service discovery, ping, version and uptime",
        );
        let Some(query) = IqRequest::parse(request.stanza) else {
            return UNKNOWN;
        };
        if !(request.is_get && request.to_bare_host) {
            return UNKNOWN;
        }
        let disco = self.disco.load_full();
        let payload = match (query.namespace.as_str(), query.name.as_str()) {
            (info::DISCO_INFO_NS | disco_items::DISCO_ITEMS_NS, "query")
                if query.node.is_some() =>
            {
                return EntityResponse::Error(
                    StanzaCondition::ItemNotFound,
                    "there is no such node here",
                );
            }
            (info::DISCO_INFO_NS, "query") => info::disco_info(&disco.server_info),
            (disco_items::DISCO_ITEMS_NS, "query") => {
                return self.items(request, &query, disco, table, requester).await;
            }
            (info::PING_NS, "ping") => String::new(),
            (info::VERSION_NS, "query") => info::version(),
            (info::UPTIME_NS, "query") => info::uptime(self.started.elapsed()),
            _ => return UNKNOWN,
        };
        EntityResponse::Result(query.result(&payload))
    }

    /// Lists the components of the cluster (contract H2), in pages if there are many.
    async fn items(
        &self,
        request: EntityRequest<'_>,
        query: &IqRequest,
        settings: Arc<Disco>,
        table: &Arc<impl ComponentTable>,
        requester: &Outbox,
    ) -> EntityResponse {
        let paging = PageRequest::parse(request.stanza);
        if paging.is_unsupported {
            return EntityResponse::Error(
                StanzaCondition::FeatureNotImplemented,
                "only forward paging is supported: use <max/> and <after/>",
            );
        }
        let key = ItemListKey {
            shows_hidden: !request.from_user || settings.users_can_see_hidden_services,
            shows_internal: !request.from_remote,
            settings,
            host: request.host.clone(),
        };
        let Some(items) = self.item_cache.get(key, table).await else {
            let text = "the answer could not be written";
            return EntityResponse::Error(StanzaCondition::InternalServerError, text);
        };
        let page = items.page(&paging);
        let length = items.length(&page);
        requester.wait_for_room(length).await;
        self.item_cache.throttle(length).await;
        EntityResponse::Result(query.result(&items.payload(&page, paging.has_set)))
    }
}

#[cfg(test)]
mod tests {
    use switchyard_listener::OutboxLimits;
    use switchyard_registry::{DomainKey, Incarnation, Name, NodeId, Registration, RegistrationId};

    use super::*;
    use crate::config::ServerInfo;

    fn domain(name: &str) -> Domain {
        Domain::prepare(name).unwrap()
    }

    fn component(name: &str, is_subdomain: bool, hidden: bool) -> Registration {
        Registration {
            name: Name {
                domain: DomainKey::prepared(name),
                is_subdomain,
            },
            node: NodeId(1),
            incarnation: Incarnation(1),
            id: RegistrationId(1),
            hidden,
            internal: false,
            hold_ms: 0,
            exclusive: false,
            placement: Default::default(),
            rank: Default::default(),
        }
    }

    struct Components(Vec<Registration>);

    impl ComponentTable for Components {
        fn generation(&self) -> u64 {
            1
        }

        fn list(&self) -> Vec<Registration> {
            self.0.clone()
        }
    }

    async fn ask_as(payload: &str, from_user: bool, settings: Disco) -> EntityResponse {
        let stanza = format!(
            "<iq type='get' id='a&amp;b' from=\"o'neil@a.example\" to='example.org'>{payload}</iq>"
        );
        let host = domain("example.org");
        let request = EntityRequest {
            host: &host,
            stanza: stanza.as_bytes(),
            is_get: true,
            to_bare_host: true,
            from_user,
            from_remote: from_user,
        };
        let table = Components(vec![
            component("b.example", false, false),
            component("b.example", false, false),
            component("secret.example", false, true),
            component("chat", true, false),
            Registration {
                internal: true,
                ..component("internal.example", false, false)
            },
        ]);
        let requester = Outbox::new(OutboxLimits::default());
        let entity = Entity::new(settings);
        entity.respond(request, &Arc::new(table), &requester).await
    }

    fn settings(users_can_see_hidden_services: bool) -> Disco {
        let abuse = ServerInfo {
            name: "abuse-addresses".into(),
            urls: vec!["mailto:abuse@example.org".into()],
        };
        Disco {
            users_can_see_hidden_services,
            extra_domains: vec![domain("extra.example")],
            server_info: vec![abuse],
        }
    }

    async fn ask(payload: &str) -> String {
        match ask_as(payload, false, settings(true)).await {
            EntityResponse::Result(bytes) => String::from_utf8(bytes.to_vec()).unwrap(),
            EntityResponse::Error(condition, _) => format!("{condition:?}"),
        }
    }

    #[tokio::test]
    async fn contract_h1_the_result_is_addressed_to_the_requester_with_its_id() {
        let reply = ask("<ping xmlns='urn:xmpp:ping'/>").await;
        for part in ["type=\"result\"", "id=\"a&amp;b\"", "from=\"example.org\""] {
            assert!(reply.contains(part), "{part} in {reply}");
        }
        assert!(reply.contains("to=\"o&apos;neil@a.example\""), "{reply}");
    }

    #[tokio::test]
    async fn contract_h1_info_version_and_uptime_are_supported() {
        let info = ask("<query xmlns='http://jabber.org/protocol/disco#info'/>").await;
        assert!(
            info.contains("category=\"server\" type=\"im\" name=\"Switchyard\""),
            "{info}"
        );
        assert!(info.contains("var=\"urn:xmpp:ping\""), "{info}");
        assert!(
            info.contains("<value>mailto:abuse@example.org</value>"),
            "{info}"
        );
        let version = ask("<query xmlns='jabber:iq:version'/>").await;
        assert!(version.contains("<name>Switchyard</name>"), "{version}");
        assert!(
            ask("<query xmlns='jabber:iq:last'/>")
                .await
                .contains("seconds=\"0\"")
        );
    }

    #[tokio::test]
    async fn contract_h1_unsupported_requests_get_errors() {
        assert_eq!(
            ask("<query xmlns='jabber:iq:roster'/>").await,
            "ServiceUnavailable"
        );
        assert_eq!(ask("").await, "ServiceUnavailable");
        assert_eq!(
            ask("<query xmlns='http://jabber.org/protocol/disco#info' node='x'/>").await,
            "ItemNotFound"
        );
    }

    #[tokio::test]
    async fn contract_h2_items_list_each_component_once_and_hide_hidden_ones_from_users() {
        let items = "<query xmlns='http://jabber.org/protocol/disco#items'/>";
        let all = ask(items).await;
        for jid in [
            "b.example",
            "secret.example",
            "internal.example",
            "chat.example.org",
            "extra.example",
        ] {
            assert_eq!(
                all.matches(&format!("jid=\"{jid}\"")).count(),
                1,
                "{jid} in {all}"
            );
        }
        let EntityResponse::Result(seen) = ask_as(items, true, settings(false)).await else {
            panic!()
        };
        let seen = String::from_utf8(seen.to_vec()).unwrap();
        assert!(
            !seen.contains("secret.example")
                && !seen.contains("internal.example")
                && seen.contains("b.example"),
            "{seen}"
        );
        let EntityResponse::Result(seen) = ask_as(items, false, settings(false)).await else {
            panic!()
        };
        assert!(
            String::from_utf8_lossy(&seen).contains("secret.example"),
            "components see all"
        );
    }
}
