//! Checks a mirror's new client certificate, and reports the expiry of a stored one.

use diagnostics::{Code, HealthCondition};
use engine::metadata::feature_level;
use engine::metadata::mirror::{ClientCertificate, Mirror};
use tokio::time::Instant;
use wire::api_error::ApiError;

use super::MirrorLayer;

const DAY_MS: i64 = 86_400_000;
const EXPIRY_WARNING_MS: i64 = 30 * DAY_MS;

impl MirrorLayer {
    pub(super) async fn check_certificate(
        &self,
        certificate: Option<&ClientCertificate>,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let Some(certificate) = certificate else { return Ok(()) };
        let message = "a mirror cannot use a client certificate until the cluster upgrade is finalized";
        self.access.require_feature_level(feature_level::MIRROR_CERTIFICATES, message, deadline).await?;
        certificate.validate(self.access.now_ms())
    }

    /// One warning for each mirror whose certificate expires soon. Only the controller reports them.
    pub(crate) fn certificate_conditions(&self) -> Vec<HealthCondition> {
        let image = self.image();
        let conditions = image.mirrors.all().filter(|_| self.is_controller()).filter_map(|mirror| {
            let detail = format!("mirror {}: {}", mirror.name, expiry_warning(mirror, self.access.now_ms())?);
            let message = "a mirror needs a new certificate";
            Some(HealthCondition::warning(Code::CertificateExpired, message).with_error(&detail))
        });
        conditions.collect()
    }
}

pub(super) fn expiry_warning(mirror: &Mirror, now_ms: i64) -> Option<String> {
    let expires_ms = mirror.spec.source.credentials.certificate()?.expires_ms()?;
    let state = match expires_ms.saturating_sub(now_ms) {
        ..=0 => "has expired".to_owned(),
        EXPIRY_WARNING_MS.. => return None,
        remaining_ms if remaining_ms < 2 * DAY_MS => "expires in less than 2 days".to_owned(),
        remaining_ms => format!("expires in {} days", remaining_ms / DAY_MS),
    };
    Some(format!("the client certificate for the source cluster {state}; update the mirror with a new one"))
}
