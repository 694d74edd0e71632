//! Decides who may see names and act on the admin port, and with which rights.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use hyper::header::{AUTHORIZATION, HOST, HeaderName, HeaderValue, LOCATION, ORIGIN, WWW_AUTHENTICATE};
use hyper::http::request::Parts;
use hyper::http::uri::Authority;
use hyper::{HeaderMap, StatusCode};
use quorate_protocol::acl::PasswordHash;
use quorate_protocol::command::Credentials;
use quorate_protocol::limits::LOGIN_FAILURE_DELAY;

use super::node::Node;
use super::parameters::parameter;
use super::response::{Response, text};
use crate::access::logins::{LoginError, no_users};
use crate::access::{Caller, Identity};
use crate::security::Allow;

/// The script of the page adds this header to each of its requests.
const PAGE_HEADER: &str = "quorate-page";

/// The connection on which a request has arrived.
#[derive(Debug, Clone, Copy)]
pub(super) struct Origin {
    pub(super) address: SocketAddr,
    pub(super) is_tls: bool,
}

type Refusal = Box<Response>;

fn refusal(status: StatusCode, why: &str) -> Refusal {
    Box::new(text(status, why))
}

/// With the status 401, a browser then asks for a login. With another one, the page offers it.
fn offering_login(status: StatusCode, why: &str) -> Refusal {
    let mut refusal = refusal(status, why);
    let challenge = HeaderValue::from_static(r#"Basic realm="Quorate", charset="UTF-8""#);
    refusal.headers_mut().insert(WWW_AUTHENTICATE, challenge);
    refusal
}

/// Answers `/login`, which asks for a login until the viewer is not the user `from`. A browser has
/// no other way to change its login, or to give one that is optional.
pub(super) async fn log_in(request: &Parts, origin: Origin, node: &Node) -> Response {
    let caller = match admit(request, origin, node).await {
        Ok(caller) => caller,
        Err(refusal) => return *refusal,
    };
    let (user, from) = (caller.identity().and_then(Identity::name), parameter(request, "from"));
    if node.shared.security.has_secret() && user.is_none_or(|user| from.is_some_and(|from| from == user)) {
        return *offering_login(StatusCode::UNAUTHORIZED, "log in as another user, or go back");
    }
    let mut response = text(StatusCode::SEE_OTHER, "see the status page");
    // A proxy may serve the page under a path of its own.
    response.headers_mut().insert(LOCATION, HeaderValue::from_static("./"));
    response
}

/// Returns the caller whose rights the request has.
pub(super) async fn admit(request: &Parts, origin: Origin, node: &Node) -> Result<Caller, Refusal> {
    let (headers, security, logins) = (&request.headers, &node.shared.security, &node.shared.logins);
    let is_loopback = origin.address.ip().to_canonical().is_loopback();
    let forbidden = |why: &str| Err(refusal(StatusCode::FORBIDDEN, why));
    if !security.has_secret() {
        // A proxy on this machine may have published the health checks before the page existed.
        let is_proxied = headers.keys().map(HeaderName::as_str).any(|name| {
            ["forwarded", "via", "x-real-ip"].contains(&name) || name.starts_with("x-forwarded-")
        });
        if (is_proxied || !is_loopback) && !security.lists(Allow::Anonymous) {
            return forbidden(
                "a node without a secret shows this only on its own machine; use an SSH tunnel, or start the \
                 node with --secret-file or with --allow anonymous",
            );
        }
        return check_host(headers, &node.host_names).map(|()| Caller::OPEN);
    }
    if !origin.is_tls && !is_loopback && !security.allows(Allow::PlainClients) {
        return forbidden("this needs a login, and so TLS; use https:// with the same port");
    }
    let identity = match credentials(headers).map(|given| logins.verify(origin.address, &given)) {
        Some(Ok(identity)) => identity,
        Some(Err(LoginError::NoUsers)) => {
            let why = format!("{}, or log in as root", no_users().text);
            // After 401, a browser forgets its login. An open page must outlast an election.
            let is_opened = ["/", "/login"].contains(&request.uri.path());
            let status = if is_opened { StatusCode::UNAUTHORIZED } else { StatusCode::SERVICE_UNAVAILABLE };
            return Err(offering_login(status, &why));
        }
        Some(Err(LoginError::Refused)) => {
            tokio::time::sleep(Duration::from_millis(LOGIN_FAILURE_DELAY)).await;
            let why = "the user or the password is wrong, or the user is off";
            // A dialog for a poll would close at the poll's timeout, while the viewer types.
            let refuse = if headers.contains_key(PAGE_HEADER) { refusal } else { offering_login };
            return Err(refuse(StatusCode::UNAUTHORIZED, why));
        }
        None if security.allows(Allow::Anonymous) => {
            check_host(headers, &node.host_names).map(|()| Identity::Anonymous)?
        }
        None => {
            let why = "log in; `quorate user add NAME --monitor` creates a user for this";
            return Err(offering_login(StatusCode::UNAUTHORIZED, why));
        }
    };
    Ok(Caller::new(identity, origin.address, Arc::clone(logins.refusals())))
}

/// Like `admit`, for a request that changes something.
pub(super) async fn admit_action(request: &Parts, origin: Origin, node: &Node) -> Result<Caller, Refusal> {
    let forbidden = |why: &str| Err(refusal(StatusCode::FORBIDDEN, why));
    if !is_from_own_page(&request.headers) {
        return forbidden(
            "only the status page of this node may send an action; programs use the client port, and a \
             proxy must forward the headers Host, Origin, Sec-Fetch-Site and Quorate-Page",
        );
    }
    let caller = admit(request, origin, node).await?;
    if !node.has_full_access {
        return forbidden("actions are off; start this node with --page-access full");
    }
    Ok(caller)
}

/// A browser adds the viewer's login to the requests of any site. Each of two checks refuses those.
fn is_from_own_page(headers: &HeaderMap) -> bool {
    let text = |name: &str| headers.get(name)?.to_str().ok();
    // Another port of the same host is `same-site`. Over plain HTTP, only loopback gets this.
    let is_same_origin = match text("sec-fetch-site") {
        Some(site) => site == "same-origin",
        None => text(ORIGIN.as_str())
            .and_then(|origin| origin.split_once("://"))
            .is_some_and(|(_, authority)| Some(authority) == text(HOST.as_str())),
    };
    // Another origin can set a header only after a preflight request, which this port never grants.
    is_same_origin && headers.contains_key(PAGE_HEADER)
}

/// Reads a Basic login (RFC 7617).
fn credentials(headers: &HeaderMap) -> Option<Credentials> {
    let (scheme, encoded) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let text =
        BASE64_STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let colon = text.iter().position(|&byte| byte == b':')?;
    let user = Bytes::copy_from_slice(&text[..colon]);
    Some(Credentials { user, password: PasswordHash::of(&text[colon + 1..]) })
}

/// Protects a request without a login from DNS rebinding: any web site can point its own name at
/// this node, and the browser of a visitor would then let it read the responses.
fn check_host(headers: &HeaderMap, names: &[String]) -> Result<(), Refusal> {
    // Each browser sends the header.
    let Some(header) = headers.get(HOST) else { return Ok(()) };
    let authority = Authority::try_from(header.as_bytes()).ok();
    let host = authority.as_ref().map_or("", Authority::host);
    let is_address = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>().is_ok();
    let is_name = |name: &str| name.trim_end_matches('.').eq_ignore_ascii_case(host.trim_end_matches('.'));
    if is_address || is_name("localhost") || names.iter().any(|name| is_name(name)) {
        return Ok(());
    }
    let why = "this node is not known under the host name in the URL; use its IP address, localhost, or the \
               host of its --advertise";
    Err(refusal(StatusCode::MISDIRECTED_REQUEST, why))
}
