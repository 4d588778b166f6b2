use switchyard_registry::{Incarnation, Name, Registration, RegistrationId};

/// One connection in the cluster. On released nodes, registration ids repeat across incarnations.
pub(crate) type ConnectionRef = (Incarnation, RegistrationId);

/// A component's connection to another node, by what it has registered there: all domains of the name share
/// one queue. It ends with the connection and never comes back, so whatever comes too late for it is
/// refused, and nothing newer can get in front (contract D2).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Destination {
    /// What it has registered.
    pub(crate) name: Name,
    /// Which registration of its node it is; 0: any, as nodes of earlier versions say.
    pub(crate) registration: RegistrationId,
}

impl Destination {
    /// Whether a node of cluster version 1 wrote this destination: only those name no registration.
    pub(crate) fn is_from_version_1(&self) -> bool {
        self.registration == RegistrationId(0)
    }

    /// This destination as a node of cluster version 1 reports it.
    pub(crate) fn without_registration(&self) -> Self {
        Self {
            name: self.name.clone(),
            registration: RegistrationId(0),
        }
    }

    /// Where a row of the component table leads.
    pub(crate) fn of(route: &Registration) -> Self {
        Self {
            name: route.name.clone(),
            registration: route.id,
        }
    }
}
