//! A client of the HTTP interface.

use super::client::{Answer, Problem, open};
use super::options::Options;
use super::workload::{Operation, key_name};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{AUTHORIZATION, HOST};
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;

/// An HTTP connection.
pub(crate) struct HttpClient {
    sender: SendRequest<Full<Bytes>>,
    host: String,
    authorization: Option<String>,
    paths: Paths,
    value: Bytes,
}

/// How the URL of a key is built.
enum Paths {
    /// Requests go to `/v0/entity`. The string holds the query parameters that follow the key.
    Entity(String),
    /// Requests go to `/v1/ns/{namespace}/keys/{key}`. The string holds the path up to the key.
    Keys(String),
}

impl HttpClient {
    /// Connects to the node at `address`. Every write will send `value`.
    pub(crate) async fn connect(
        options: &Options,
        address: &str,
        value: Vec<u8>,
    ) -> Result<HttpClient, Problem> {
        let stream = open(options, address).await?;
        let (sender, connection) = handshake(TokioIo::new(stream)).await?;
        // The task ends when the sender is dropped. Its errors reach the callers that wait for a response.
        tokio::spawn(connection);

        let paths = match (&options.namespace, options.quorum) {
            (Some(name), _) => Paths::Keys(format!("/v1/ns/{name}/keys/")),
            (None, Some((ack, from))) => Paths::Entity(format!("&ack={ack}&from={from}")),
            (None, None) => Paths::Entity(String::new()),
        };
        Ok(HttpClient {
            sender,
            host: address.to_owned(),
            authorization: options.authorization.clone(),
            paths,
            value: value.into(),
        })
    }

    /// Sends the operations one at a time.
    pub(crate) async fn perform(
        &mut self,
        operations: &[Operation],
        answers: &mut Vec<Answer>,
    ) -> Result<(), Problem> {
        for operation in operations {
            answers.push(self.perform_one(*operation).await?);
        }
        Ok(())
    }

    /// Sends one `GET` or `PUT` and classifies its status. A missing login ends the benchmark; other errors are counted.
    async fn perform_one(&mut self, operation: Operation) -> Result<Answer, Problem> {
        let key = key_name(operation.key);
        let path = match &self.paths {
            Paths::Entity(quorum) => format!("/v0/entity?id={key}{quorum}"),
            Paths::Keys(prefix) => format!("{prefix}{key}"),
        };

        let (method, body) =
            if operation.is_read { (Method::GET, Bytes::new()) } else { (Method::PUT, self.value.clone()) };
        let mut request = Request::builder().method(method).uri(path).header(HOST, &self.host);
        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        let request = request.body(Full::new(body)).map_err(|error| Problem::Refused(error.to_string()))?;

        self.sender.ready().await?;
        let response = self.sender.send_request(request).await?;
        let status = response.status();
        // The body is read to its end, so that the latency includes it and the connection can be reused.
        let mut body = response.into_body();
        while let Some(frame) = body.frame().await {
            frame?;
        }

        Ok(match status {
            StatusCode::NOT_FOUND if operation.is_read => Answer::Missing,
            status if status.is_success() => Answer::Done,
            StatusCode::UNAUTHORIZED => {
                return Err(Problem::Refused(String::from("401: pass --requirepass SECRET")));
            }
            status => Answer::Error(status.as_u16().to_string()),
        })
    }
}
