//! The `security.sso` configuration section: the console's registration at the identity provider.

use settings::setting_types::{BoolSetting, MillisSetting, StringSetting};
use settings::{AllowedRange, SecretSettingType, SecretText, section};

section! {
    /// [Single sign-on](single-sign-on.md) for the console. The issuer, the user name and the roles are
    /// configured in `security.oidc`.
    pub struct SsoConfig = "security.sso" {
        /// The console's client ID at the identity provider. If empty, single sign-on is disabled.
        pub client_id: String as StringSetting [AllowedRange::Any] = String::new();
        /// The client secret. Leave it empty for a public client.
        pub client_secret: SecretText as SecretSettingType [AllowedRange::Any] = SecretText::default();
        /// URL at which users open the console, such as `https://altair.example.com/`. Register exactly this
        /// URL at the provider, as the redirect URI for both login and logout.
        pub console_url: String as StringSetting [AllowedRange::Any] = String::new();
        /// Scopes to request, separated by spaces. They must include `openid`.
        pub scope: String as StringSetting [AllowedRange::Any] = "openid profile email".to_owned();
        /// URL of the provider's discovery document. Set it only if brokers cannot reach the issuer URL.
        pub discovery_url: String as StringSetting [AllowedRange::Any] = String::new();
        /// Lifetime of a session. Changes to a user at the provider take effect at the next login.
        pub session_ttl_ms: u64 as MillisSetting [AllowedRange::Between(1_000, 43_200_000)] = 3_600_000;
        /// Whether a provider's user may log in as the Altair user with the same name, even `admin`. Enable it
        /// only if users cannot choose their names at the provider.
        pub allow_local_users: bool as BoolSetting [AllowedRange::Any] = false;
    }
}
