//! The node's side of `docs/internals/resumption.md`.

mod acks;
mod budget;
mod ending;
mod start;

use std::time::Duration;

use switchyard_listener::Suspension;

use crate::client::{Client, SECRET, handshake, header};
use crate::fixture::{Fixture, until};

const SM: &str = "xmlns='urn:xmpp:sm:3'";
const RS: &str = "xmlns='urn:switchyard:resumption:0'";
const ENABLE: &str = "<enable xmlns='urn:xmpp:sm:3' resume='true'/>";
const REQUEST: &str = "<r xmlns='urn:xmpp:sm:3'/>";

fn ack(h: usize) -> String {
    format!("<a {SM} h='{h}'/>")
}

fn attribute<'a>(element: &'a str, name: &str) -> &'a str {
    let (_, rest) = element.split_once(&format!(" {name}='")).expect(element);
    rest.split_once('\'').unwrap().0
}

/// The count of an `<a/>`.
fn count_of(element: &str) -> Option<usize> {
    let is_ack = element.starts_with("<a ");
    is_ack.then(|| attribute(element, "h").parse().unwrap())
}

impl Fixture {
    /// Sends `request` and the handshake, and does not wait for the response.
    async fn attempt(&self, domain: &str, request: &str, secret: &str) -> Client {
        let mut client = Client::dial(self.address).await;
        client
            .send(header(domain).replace(" to=", " resumption=\"1\" to="))
            .await;
        while !client.unread().ends_with(b"'>") {
            assert_ne!(client.read().await, 0);
        }
        assert!(String::from_utf8_lossy(client.unread()).contains(" resumption='1'"));
        let id = client.header().await.id.unwrap();
        client
            .send(format!("{request}{}", handshake(&id, secret)))
            .await;
        client
    }

    async fn enable(&self, domain: &str) -> Client {
        let mut client = self.attempt(domain, ENABLE, SECRET).await;
        assert_eq!(client.element().await, "<handshake/>");
        assert!(client.element().await.starts_with("<enabled "));
        client
    }

    /// Waits for the first release of `domain`. `None` is `unregister`.
    async fn released(&self, domain: &str) -> Option<Suspension> {
        let find = || {
            let releases = self.switch.releases.lock();
            releases.iter().find(|it| it.0 == domain).map(|it| it.1)
        };
        until("the release", || find().is_some()).await;
        find().unwrap()
    }
}

impl Client {
    /// The next element. Heartbeats would keep a failing test waiting forever, so the stream's age
    /// is limited.
    async fn receive(&mut self) -> String {
        assert!(self.age() < Duration::from_secs(60), "the test is stuck");
        self.element().await
    }

    /// The next element other than `<a/>` and `<r/>`.
    async fn significant(&mut self) -> String {
        loop {
            let element = self.receive().await;
            if element != REQUEST && count_of(&element).is_none() {
                return element;
            }
        }
    }

    /// The count of the next `<a/>`. Only `<r/>` may precede it.
    async fn next_ack(&mut self) -> usize {
        loop {
            let element = self.receive().await;
            if element != REQUEST {
                return count_of(&element).expect(&element);
            }
        }
    }

    async fn expect_error(&mut self, condition: &str) {
        let error = self.significant().await;
        assert!(
            error.starts_with(&format!("<stream:error><{condition} ")),
            "{error}"
        );
        self.end(None).await;
    }
}
