//! Pauses an upload before its last byte, so that another request can overtake it.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::{Request, Response, header};
use http_body::Frame;
use http_body_util::StreamBody;
use tokio::sync::Notify;
use transport::http_client::{Client, Error, read_body};
use transport::url::Url;

/// A request extension that controls one paused upload.
#[derive(Clone, Default)]
pub(crate) struct Pause {
    /// Notified when the connection has accepted everything except the last byte.
    pub(crate) reached: Arc<Notify>,
    /// Notify this to send the last byte.
    pub(crate) resume: Arc<Notify>,
}

impl Pause {
    /// Sends the request once, on a new connection. The caller limits the time.
    pub(crate) async fn fetch(
        self,
        client: &Client,
        server: &Url,
        request: Request<Bytes>,
        bytes_max: usize,
    ) -> Result<Response<Bytes>, Error> {
        let (mut head, mut first) = request.into_parts();
        // S3 does not accept chunked transfer encoding.
        head.headers
            .insert(header::CONTENT_LENGTH, first.len().into());
        let last = first.split_off(first.len().saturating_sub(1));
        let last = stream::once(async move {
            self.reached.notify_one();
            self.resume.notified().await;
            last
        });
        let frames = stream::iter([first]).chain(last).map(Frame::data);
        let body = StreamBody::new(frames.map(Ok::<_, !>).boxed());
        let mut connection = client.connect(server).await?;
        let response = connection.send(Request::from_parts(head, body)).await?;
        let (head, body) = response.into_parts();
        Ok(Response::from_parts(
            head,
            read_body(body, bytes_max).await?,
        ))
    }
}
