//! Implements the server traits that `pitr-proto` generates. All their methods are required, so a new call in a released service
//! would break every server.

/// Implements a service whose calls all answer `UNIMPLEMENTED`. Calls that answer with a stream follow in a second block, each with
/// the name of its associated type.
macro_rules! grpc_server {
    (
        impl $service:path => $server:ty {
            $($call:ident($request:ty) -> $response:ty;)*
        } $(streams {
            $($streaming_call:ident($streaming_request:ty) -> $stream:ident<$item:ty>;)*
        })?
    ) => {
        #[tonic::async_trait]
        impl $service for $server {
            $(
                async fn $call(
                    &self,
                    _: tonic::Request<$request>,
                ) -> Result<tonic::Response<$response>, tonic::Status> {
                    Err(tonic::Status::unimplemented(stringify!($call)))
                }
            )*
            $($(
                type $stream = tonic::codegen::BoxStream<$item>;

                async fn $streaming_call(
                    &self,
                    _: tonic::Request<$streaming_request>,
                ) -> Result<tonic::Response<Self::$stream>, tonic::Status> {
                    Err(tonic::Status::unimplemented(stringify!($streaming_call)))
                }
            )*)?
        }
    };
}
