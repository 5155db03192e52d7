//! Admin operations on mirrors, which copy topics from another cluster with the same offsets.

use std::time::Duration;

use wire::pb;

use super::rpc_macro::calls;
use crate::error::ClientError;

/// Additional time for requests in which the broker contacts the source cluster or changes many partitions.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(30);

calls! {
    /// Manages mirrors. Send these requests to the target cluster, except for [`Self::unseal_topics`].
    MirrorAdmin, mirrors:
    /// Checks the connection to the source and creates a mirror.
    create_mirror(CreateMirrorRequest) -> Mirror, IfDefinite, |_| SOURCE_TIMEOUT;
    /// Checks a mirror without creating it. The warnings describe the topics that a failback would rename.
    preview_mirror(CreateMirrorRequest) -> Mirror, IfDefinite, |_| SOURCE_TIMEOUT;
    /// Lists all mirrors.
    list_mirrors(ListMirrorsRequest) -> ListMirrorsResponse, Always;
    /// Returns a mirror with the state and lag of its topics.
    describe_mirror(MirrorRequest) -> Mirror, Always;
    /// Changes the source addresses, the topic list or the security settings of a mirror.
    update_mirror(UpdateMirrorRequest) -> Mirror, Deduplicated, |_| SOURCE_TIMEOUT;
    /// Creates or previews a mirror that authenticates with a client certificate.
    create_mirror_with_certificate(CreateMirrorWithCertificateRequest) -> Mirror, IfDefinite, |_| SOURCE_TIMEOUT;
    /// Updates a mirror, and in the same step sets its client certificate or removes credentials.
    update_mirror_credentials(UpdateMirrorCredentialsRequest) -> Mirror, Deduplicated, |_| SOURCE_TIMEOUT;
    /// Stops copying until the mirror is resumed.
    pause_mirror(MirrorRequest) -> Mirror, Deduplicated;
    /// Resumes a paused mirror.
    resume_mirror(MirrorRequest) -> Mirror, Deduplicated;
    /// Starts or joins a switchover, which loses no records. It is complete when the mirror's state is `promoted`.
    start_switchover(StartSwitchoverRequest) -> Mirror, IfDefinite, |_| SOURCE_TIMEOUT;
    /// Cancels a switchover that has not promoted the copies.
    cancel_switchover(MirrorRequest) -> Mirror, IfDefinite, |_| SOURCE_TIMEOUT;
    /// Promotes the copies without contacting the source.
    failover_mirror(MirrorRequest) -> Mirror, IfDefinite, |_| SOURCE_TIMEOUT;
    /// Renames the copies of stopped topics and copies the topics again.
    resync_mirror(ResyncMirrorRequest) -> Mirror, IfDefinite, |_| SOURCE_TIMEOUT;
    /// Deletes a mirror.
    delete_mirror(DeleteMirrorRequest) -> DeleteMirrorResponse, IfDefinite;
    /// Lists the mirrored, sealed and detached topics.
    list_read_only_topics(ListReadOnlyTopicsRequest) -> ListReadOnlyTopicsResponse, Always;
    /// Makes sealed or detached topics writable. Use it on a source only if the target is permanently lost.
    unseal_topics(UnsealTopicsRequest) -> UnsealTopicsResponse, IfDefinite;
    /// Lists the topics that a mirror can copy from this cluster. Used by the brokers of the target cluster.
    describe_source(DescribeSourceRequest) -> DescribeSourceResponse, Always, as mirror_replication.describe_source;
    /// Makes topics read-only for a switchover. Used by the brokers of the target cluster.
    seal_for_switchover(SwitchoverSealRequest) -> SwitchoverSealResponse, Idempotent, as mirror_replication.seal_for_switchover;
    /// Reverts the seal of a cancelled switchover. Used by the brokers of the target cluster.
    cancel_seal(SwitchoverSealRequest) -> CancelSealResponse, Idempotent, as mirror_replication.cancel_seal;
}
