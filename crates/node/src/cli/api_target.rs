//! Resolves the API options of a command into addresses, TLS settings and a token.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, anyhow, bail};
use switchyard_listener::Secret;
use switchyard_listener::tls::{CertificateChain, Identity, PrivateKey, TrustAnchors};
use switchyard_registry::Dialer;

use super::api_client::{ApiAddress, ApiClient, ApiNode, ApiTarget, Scheme, block_on};
use super::args::ApiArgs;
use super::exit::CommandError;
use crate::api_access::ApiRole;
use crate::config::packaged::{self, UnitVariables};
use crate::config::{self, Api, DEFAULT_API_LISTEN, LoadError};
use crate::process::{PlainDialer, connect_address, stderr_line};
use crate::tls::{ApiDialer, ServerTrust};

/// The environment variable for the token, which keeps it out of the process list.
const TOKEN: &str = "SWITCHYARD_TOKEN";

/// Takes each address and credential from the arguments, else from the `--config` file, else from
/// the defaults or the packaged file.
///
/// # Errors
///
/// Fails if the configuration, a certificate or the token is unusable.
pub(super) fn resolve(args: &ApiArgs) -> Result<ApiTarget, CommandError> {
    Ok(match &args.config {
        Some(file) => target(args, Some(&config::load(file)?.config.api)),
        None if args.api.is_empty() => default_or_packaged(args),
        None => target(args, None),
    }?)
}

/// Connects to the node that `args` select, and runs `work` with it.
pub(super) fn with_client<T>(
    args: &ApiArgs,
    work: impl AsyncFnOnce(ApiClient) -> anyhow::Result<T>,
) -> Result<T, CommandError> {
    let target = resolve(args)?;
    Ok(block_on(async {
        work(ApiClient::connect(target).await?).await
    })?)
}

/// The packaged node, unless the default address works without its file. The file may be invalid,
/// hold changes that wait for a restart, or describe another node of this machine.
fn default_or_packaged(args: &ApiArgs) -> anyhow::Result<ApiTarget> {
    let responds = |target: &ApiTarget| block_on(target.responds()).unwrap_or(false);
    let default = target(args, None);
    let api = match packaged::load(UnitVariables::read()) {
        Ok(loaded) => loaded.config.api,
        Err(LoadError::Unreadable { error, .. }) if error.kind() == ErrorKind::NotFound => {
            return default;
        }
        Err(error) => {
            if !default.as_ref().is_ok_and(responds) {
                stderr_line!("warning: using the default API address: {error}");
            }
            return default;
        }
    };
    let packaged = target(args, Some(&api));
    // On one port, try TLS first: the node would log a probe in plain text as a failed handshake.
    let is_confirmed = connect_address(api.listen) == DEFAULT_API_LISTEN
        && (api.tls.is_none() || packaged.as_ref().is_ok_and(responds));
    match !is_confirmed && default.as_ref().is_ok_and(responds) {
        true => default,
        false => packaged,
    }
}

fn target(args: &ApiArgs, local: Option<&Api>) -> anyhow::Result<ApiTarget> {
    let addresses = match (&args.api[..], local) {
        ([], Some(api)) => vec![local_address(api)],
        ([], None) => vec![DEFAULT_API_LISTEN.into()],
        (addresses, _) => addresses.to_vec(),
    };
    let token = match token(args)? {
        Some(token) => Some(token),
        None => local.and_then(configured_token),
    };
    let mut nodes = Vec::new();
    for address in addresses {
        let host = &address.host;
        let is_remote = !host.is_loopback() && !host.is_unspecified();
        if token.is_some() && address.scheme.is_none() && is_remote {
            bail!(
                "the token would go to {host} unencrypted: write https://{host}, or http://{host} \
                 if that API has no TLS and you trust the network"
            );
        }
        let dialer = dialer(args, &address, local)?;
        nodes.push(ApiNode { address, dialer });
    }
    Ok(ApiTarget { nodes, token })
}

/// The local node with this `[api]` section, using the credentials in it.
pub(super) fn local(api: &Api) -> anyhow::Result<ApiTarget> {
    let address = local_address(api);
    let dialer = dialer(&ApiArgs::default(), &address, Some(api))?;
    Ok(ApiTarget {
        nodes: vec![ApiNode { address, dialer }],
        token: configured_token(api),
    })
}

fn dialer(
    args: &ApiArgs,
    address: &ApiAddress,
    local: Option<&Api>,
) -> anyhow::Result<Arc<dyn Dialer>> {
    let identity = identity(args)?;
    if !address.is_tls() {
        if args.cacert.is_some() || identity.is_some() {
            bail!("certificate options need --api https://{}", address.host);
        }
        return Ok(Arc::new(PlainDialer));
    }
    let own = local.and_then(|api| Some(api.tls.as_ref()?.value.trust.clone()));
    let trust = match (&args.cacert, own) {
        (Some(file), _) => {
            let anchors = TrustAnchors::from_pem(&read(file)?);
            let anchors = anchors.map_err(|error| anyhow!("{}: {error}", file.display()))?;
            ServerTrust::TrustedCas(anchors)
        }
        (None, Some(own)) => own,
        (None, None) => bail!(
            "{address} needs --cacert FILE, the CA that issued the node's certificate, or, on the \
             node's machine, --config FILE"
        ),
    };
    let dialer = ApiDialer::new(&address.host.host(), trust, identity.as_ref());
    Ok(Arc::new(dialer.with_context(|| {
        format!("cannot set up TLS for {address}")
    })?))
}

fn identity(args: &ApiArgs) -> anyhow::Result<Option<Identity>> {
    let (Some(certificate), Some(key)) = (&args.cert, &args.key) else {
        return Ok(None);
    };
    let chain = CertificateChain::from_pem(&read(certificate)?)
        .and_then(|chain| chain.check().map(|()| chain));
    let chain = chain.map_err(|error| anyhow!("{}: {error}", certificate.display()))?;
    let private = PrivateKey::from_pem(&read(key)?, None);
    let private = private.map_err(|error| anyhow!("{}: {error}", key.display()))?;
    let identity = Identity::new(chain, private);
    Ok(Some(
        identity.map_err(|error| anyhow!("{}: {error}", key.display()))?,
    ))
}

fn token(args: &ApiArgs) -> anyhow::Result<Option<Secret>> {
    let text = match &args.token_file {
        Some(file) => {
            let token = Secret::from_file_contents(&read(file)?);
            token.map_err(|error| anyhow!("{}: {error}", file.display()))?
        }
        None => match std::env::var(TOKEN) {
            Ok(text) => Secret::new(&text),
            Err(_) => return Ok(None),
        },
    };
    let text = text.expose().trim_start_matches('\u{feff}').trim();
    if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        bail!("the token is empty, or contains spaces or non-ASCII characters");
    }
    Ok(Some(Secret::new(text)))
}

/// The most privileged token in the configuration.
fn configured_token(api: &Api) -> Option<Secret> {
    let tokens = api.access.tokens.iter();
    let best = tokens.max_by_key(|(_, role)| *role == ApiRole::Admin);
    best.map(|(token, _)| token.clone())
}

/// The API address of a node with this configuration, as seen from its own machine.
fn local_address(api: &Api) -> ApiAddress {
    ApiAddress {
        host: connect_address(api.listen).into(),
        // Outside loopback, the file says `insecure` if it has no TLS.
        scheme: Some(match api.tls {
            Some(_) => Scheme::Https,
            None => Scheme::Http,
        }),
    }
}

fn read(file: &Path) -> anyhow::Result<Vec<u8>> {
    std::fs::read(file).with_context(|| format!("cannot read {}", file.display()))
}
