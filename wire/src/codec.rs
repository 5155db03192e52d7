//! A gRPC codec that reserves the full encoded size of a message up front. Otherwise a message with a
//! megabyte of records would be copied each time the buffer doubles.

use std::marker::PhantomData;

use prost::Message;
use tonic::Status;
use tonic::codec::{Codec, EncodeBuf, Encoder};
use tonic_prost::ProstDecoder;

/// The codec of all generated clients and servers.
#[derive(Debug)]
pub struct GrpcCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for GrpcCodec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T: Message + 'static, U: Message + Default + 'static> Codec for GrpcCodec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = GrpcEncoder<T>;
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        GrpcEncoder(PhantomData)
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::default()
    }
}

/// Encodes gRPC messages of type `T`.
#[derive(Debug)]
pub struct GrpcEncoder<T>(PhantomData<T>);

impl<T: Message> Encoder for GrpcEncoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, item: T, buf: &mut EncodeBuf<'_>) -> Result<(), Status> {
        encode_message(&item, buf)
    }
}

pub(crate) fn encode_message(message: &impl Message, buf: &mut EncodeBuf<'_>) -> Result<(), Status> {
    buf.reserve(message.encoded_len());
    message.encode(buf).map_err(|error| Status::internal(error.to_string()))
}
