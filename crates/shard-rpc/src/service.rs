//! Unary and server-streaming calls between nodes, on the same port as the shards.
//!
//! This module encodes values (postcard in gRPC messages) and reports transport failures.
//! Application errors are part of the answer's type. A stream lasts as long as both sides and their
//! connection; the server notices the end when its stream is dropped.
//!
//! A header carries the protocol version of each request and answer. The client first uses its
//! newest version, and retries with the server's if that is rejected. The server answers in the
//! version of the request.

use std::{
    collections::HashMap,
    convert::Infallible,
    fmt,
    future::Future,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use cortex_shard_api::{
    hybrid_clock::{self, Stamp},
    version::{Since, VERSION_UNSAID, Versions},
};
use futures::{Stream, StreamExt, future::BoxFuture};
use http::{Request, Response, uri::PathAndQuery};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::sync::watch;
use tonic::{
    Status,
    body::Body,
    client,
    metadata::MetadataMap,
    server::{self, ServerStreamingService, UnaryService},
    transport::Channel,
};

use crate::{
    client::{ClientConfig, chain, connector, endpoint, reason_of},
    protocol::{codec::BytesCodec, frame, no_common_version},
    tls::Renewable,
};

/// Bytes of a question or an answer: lists of members, not data.
const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// The header with the version of a question or an answer.
const VERSION_HEADER: &str = "cortexdb-version";

/// The reason why a call failed without an answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The call may or may not have been executed.
    #[error("{address} cannot be reached: {reason}")]
    Unavailable { address: String, reason: String },
    /// The node does not know the service or method, or a message cannot be decoded, because the
    /// releases differ.
    #[error("{address} does not understand the call: {reason}")]
    Mismatch { address: String, reason: String },
    /// The two releases have no protocol version in common.
    #[error("{address} runs another release: {reason}")]
    Release { address: String, reason: String },
}

type Answers = Pin<Box<dyn Stream<Item = Result<Bytes, Status>> + Send>>;

type Unary = Arc<dyn Fn(u32, Bytes) -> BoxFuture<'static, Result<Bytes, Status>> + Send + Sync>;
type Streaming = Arc<dyn Fn(u32, Bytes) -> Result<Answers, Status> + Send + Sync>;

/// A method of a service.
#[derive(Clone)]
pub(crate) enum Method {
    Unary(Unary),
    Streaming(Streaming),
}

/// Methods by name. Add it to a `Server`.
pub struct Service {
    name: &'static str,
    methods: HashMap<&'static str, Method>,
}

impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Service").field("name", &self.name).finish_non_exhaustive()
    }
}

/// A question or an answer, with the clock of its sender.
#[derive(Serialize, Deserialize)]
struct Message<T>(T, #[serde(with = "Since::<14>")] Stamp);

fn read<T: DeserializeOwned>(version: u32, bytes: &[u8]) -> Result<T, Status> {
    let Message(value, clock) = frame::decode(version, bytes)
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    hybrid_clock::observe(clock);
    Ok(value)
}

fn write<T: Serialize>(version: u32, value: &T) -> Result<Bytes, Status> {
    let bytes = frame::encode(version, &Message(value, hybrid_clock::current()));
    Ok(bytes.map_err(|error| Status::internal(error.to_string()))?.freeze())
}

/// Returns the protocol version in the metadata; `None` if it is invalid.
fn version_of(metadata: &MetadataMap) -> Option<u32> {
    match metadata.get(VERSION_HEADER) {
        Some(version) => version.to_str().ok()?.parse().ok(),
        None => Some(VERSION_UNSAID),
    }
}

/// The version of a question, if it is spoken here.
fn asked_in<T>(request: &tonic::Request<T>, ours: Versions) -> Result<u32, Status> {
    version_of(request.metadata()).filter(|it| ours.has(*it)).ok_or_else(|| {
        let status = Status::invalid_argument(format!("it speaks {ours} of the shard protocol"));
        said(ours.newest, status)
    })
}

/// A refusal with the version in which the question would have been understood.
fn said(version: u32, mut status: Status) -> Status {
    status.metadata_mut().insert(VERSION_HEADER, version.into());
    status
}

/// An answer with its version.
fn answered<T>(version: u32, answer: Result<T, Status>) -> Result<tonic::Response<T>, Status> {
    let mut answer = tonic::Response::new(answer.map_err(|status| said(version, status))?);
    answer.metadata_mut().insert(VERSION_HEADER, version.into());
    Ok(answer)
}

impl Service {
    /// Creates a service without methods. The name, such as `cortexdb.Meta`, must be unique on the
    /// port.
    pub fn new(name: &'static str) -> Service {
        Service { name, methods: HashMap::new() }
    }

    pub(crate) fn name(&self) -> &'static str {
        self.name
    }

    /// Adds a unary method. Its future is dropped when the caller disconnects.
    #[must_use]
    pub fn unary<Q, A, F>(
        mut self,
        method: &'static str,
        answer: impl Fn(Q) -> F + Send + Sync + 'static,
    ) -> Service
    where
        Q: DeserializeOwned,
        A: Serialize,
        F: Future<Output = A> + Send + 'static,
    {
        let unary: Unary = Arc::new(move |version, question| match read(version, &question) {
            Ok(question) => {
                let answer = answer(question);
                Box::pin(async move { write(version, &answer.await) })
            }
            Err(status) => Box::pin(std::future::ready(Err(status))),
        });
        self.methods.insert(method, Method::Unary(unary));
        self
    }

    /// Adds a streaming method. Its stream is dropped when the caller disconnects or the connection
    /// dies.
    #[must_use]
    pub fn streaming<Q, A, S>(
        mut self,
        method: &'static str,
        answers: impl Fn(Q) -> S + Send + Sync + 'static,
    ) -> Service
    where
        Q: DeserializeOwned,
        A: Serialize,
        S: Stream<Item = A> + Send + 'static,
    {
        let streaming: Streaming = Arc::new(move |version, question| {
            let answers = answers(read(version, &question)?);
            Ok(Box::pin(answers.map(move |answer| write(version, &answer))))
        });
        self.methods.insert(method, Method::Streaming(streaming));
        self
    }

    pub(crate) fn method(&self, name: &str) -> Option<Method> {
        self.methods.get(name).cloned()
    }
}

impl Method {
    /// Answers a call, until the server stops.
    pub(crate) fn answer(
        self,
        request: Request<Body>,
        versions: Versions,
        stopping: watch::Receiver<bool>,
    ) -> BoxFuture<'static, Result<Response<Body>, Infallible>> {
        Box::pin(async move {
            let mut grpc =
                server::Grpc::new(BytesCodec).max_decoding_message_size(MESSAGE_BYTES_MAX);
            Ok(match self {
                Method::Unary(unary) => {
                    grpc.unary(AnswerOne(unary, versions, stopping), request).await
                }
                Method::Streaming(streaming) => {
                    grpc.server_streaming(AnswerMany(streaming, versions, stopping), request).await
                }
            })
        })
    }
}

/// Completes when the server stops or is dropped.
async fn stopped(mut stopping: watch::Receiver<bool>) {
    let _ = stopping.wait_for(|is_stopping| *is_stopping).await;
}

struct AnswerOne(Unary, Versions, watch::Receiver<bool>);

impl UnaryService<Bytes> for AnswerOne {
    type Response = Bytes;
    type Future = BoxFuture<'static, Result<tonic::Response<Bytes>, Status>>;

    fn call(&mut self, request: tonic::Request<Bytes>) -> Self::Future {
        let version = match asked_in(&request, self.1) {
            Ok(version) => version,
            Err(status) => return Box::pin(std::future::ready(Err(status))),
        };
        let answer = (self.0)(version, request.into_inner());
        let stopped = stopped(self.2.clone());
        Box::pin(async move {
            tokio::select! {
                answer = answer => answered(version, answer),
                () = stopped => Err(Status::unavailable("it is shut down")),
            }
        })
    }
}

struct AnswerMany(Streaming, Versions, watch::Receiver<bool>);

impl ServerStreamingService<Bytes> for AnswerMany {
    type Response = Bytes;
    type ResponseStream = Answers;
    type Future = BoxFuture<'static, Result<tonic::Response<Answers>, Status>>;

    fn call(&mut self, request: tonic::Request<Bytes>) -> Self::Future {
        let stopped = Box::pin(stopped(self.2.clone()));
        let answers = asked_in(&request, self.1).and_then(|version| {
            let answers = (self.0)(version, request.into_inner());
            let answers = answers.map(|it| -> Answers { Box::pin(it.take_until(stopped)) });
            answered(version, answers)
        });
        Box::pin(std::future::ready(answers))
    }
}

/// Calls the services of one node. Connects on the first call, and reconnects after a failure.
#[derive(Clone)]
pub struct ServiceClient {
    address: Arc<str>,
    config: Arc<ClientConfig>,
    channel: Arc<Renewable<Channel>>,
    versions: Versions,
    /// The version of the node's last answer, or this process's newest before the first.
    version: Arc<AtomicU32>,
}

fn lazy_channel(address: &str, config: &ClientConfig) -> Result<Channel, String> {
    Ok(endpoint(address, config)?.connect_with_connector_lazy(connector()))
}

impl fmt::Debug for ServiceClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServiceClient").field("address", &self.address).finish_non_exhaustive()
    }
}

impl ServiceClient {
    /// Creates a client for the node at `host:port`. Must be called within a tokio runtime.
    pub fn new(address: &str, config: &ClientConfig) -> Result<ServiceClient, CallError> {
        let unavailable = |reason| CallError::Unavailable { address: address.to_owned(), reason };
        let channel =
            Arc::new(Renewable::new(|| lazy_channel(address, config)).map_err(unavailable)?);
        let versions = config.versions;
        let version = Arc::new(AtomicU32::new(versions.newest));
        Ok(ServiceClient {
            address: address.into(),
            config: Arc::new(config.clone()),
            channel,
            versions,
            version,
        })
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    fn unavailable(&self, reason: impl Into<String>) -> CallError {
        CallError::Unavailable { address: self.address.to_string(), reason: reason.into() }
    }

    fn mismatch(&self, reason: impl Into<String>) -> CallError {
        CallError::Mismatch { address: self.address.to_string(), reason: reason.into() }
    }

    fn failed(&self, status: &Status) -> CallError {
        let reason = reason_of(status);
        match status.code() {
            tonic::Code::Unimplemented | tonic::Code::InvalidArgument => self.mismatch(reason),
            _ => self.unavailable(reason),
        }
    }

    fn path(&self, service: &str, method: &str) -> Result<PathAndQuery, CallError> {
        let path = format!("/{service}/{method}");
        PathAndQuery::try_from(path).map_err(|error| self.mismatch(error.to_string()))
    }

    async fn grpc(&self) -> Result<client::Grpc<Channel>, CallError> {
        let channel = self.channel.get(|| lazy_channel(&self.address, &self.config));
        let channel = channel.map_err(|reason| self.unavailable(reason))?;
        let mut grpc = client::Grpc::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        grpc.ready().await.map_err(|error| self.unavailable(chain(&error)))?;
        Ok(grpc)
    }

    /// Calls in the newest common protocol version, and also returns the version of the answer.
    async fn ask<Q, A, F>(
        &self,
        question: &Q,
        ask: impl Fn(client::Grpc<Channel>, tonic::Request<Bytes>) -> F,
    ) -> Result<(u32, A), CallError>
    where
        Q: Serialize,
        F: Future<Output = Result<tonic::Response<A>, Status>>,
    {
        loop {
            let version = self.version.load(Ordering::Relaxed);
            let question = write(version, question).map_err(|status| self.failed(&status))?;
            let mut request = tonic::Request::new(question);
            request.metadata_mut().insert(VERSION_HEADER, version.into());
            let refused = match ask(self.grpc().await?, request).await {
                Ok(answer) => {
                    let theirs = self.common(answer.metadata())?;
                    self.version.store(theirs, Ordering::Relaxed);
                    return Ok((theirs, answer.into_inner()));
                }
                // It could not be read: nothing was done.
                Err(status) if status.code() == tonic::Code::InvalidArgument => status,
                Err(status) => return Err(self.failed(&status)),
            };
            let theirs = self.common(refused.metadata())?;
            if theirs >= version {
                return Err(self.failed(&refused));
            }
            self.version.store(theirs, Ordering::Relaxed);
        }
    }

    /// Returns the node's version, if this process supports it.
    fn common(&self, metadata: &MetadataMap) -> Result<u32, CallError> {
        let theirs = version_of(metadata).unwrap_or_default();
        if self.versions.has(theirs) {
            return Ok(theirs);
        }
        let reason = no_common_version(self.versions, theirs);
        Err(CallError::Release { address: self.address.to_string(), reason })
    }

    /// Calls a unary method with a timeout.
    pub async fn unary<Q: Serialize, A: DeserializeOwned>(
        &self,
        service: &str,
        method: &str,
        question: &Q,
        timeout: Duration,
    ) -> Result<A, CallError> {
        let path = self.path(service, method)?;
        let asked = self.ask(question, |mut grpc, question| {
            let path = path.clone();
            async move { grpc.unary(question, path, BytesCodec).await }
        });
        let answer = tokio::time::timeout(timeout, asked).await;
        let answer = answer.map_err(|_| self.unavailable("the request timed out"))?;
        let (version, answer): (_, Bytes) = answer?;
        read(version, &answer).map_err(|status| self.mismatch(reason_of(&status)))
    }

    /// Calls a streaming method. `timeout` limits the wait for the stream to begin. Dropping the
    /// stream notifies the server.
    pub async fn streaming<Q: Serialize, A: DeserializeOwned + 'static>(
        &self,
        service: &str,
        method: &str,
        question: &Q,
        timeout: Duration,
    ) -> Result<impl Stream<Item = Result<A, CallError>> + Send + Unpin + use<Q, A>, CallError>
    {
        let path = self.path(service, method)?;
        // A stream is reopened after a restart, possibly of a newer release.
        self.version.store(self.versions.newest, Ordering::Relaxed);
        let asked = self.ask(question, |mut grpc, question| {
            let path = path.clone();
            async move { grpc.server_streaming(question, path, BytesCodec).await }
        });
        let answers = tokio::time::timeout(timeout, asked).await;
        let answers = answers.map_err(|_| self.unavailable("the request timed out"))?;
        let (version, answers): (_, tonic::Streaming<Bytes>) = answers?;
        let this = self.clone();
        Ok(answers.map(move |answer| match answer {
            Ok(answer) => {
                read(version, &answer).map_err(|status| this.mismatch(reason_of(&status)))
            }
            Err(status) => Err(this.failed(&status)),
        }))
    }
}
