//! Google's application default credentials, from the same places as for a bucket.

use std::path::PathBuf;

use object_store::{ClientOptions, gcp::GoogleCloudStorageBuilder};
use serde::{Deserialize, Serialize};
use skein_base::error::{Error, Result};

use super::{Grant, Provider, TokenSource};
use crate::{Secret, environment::Environment, external_account, gcs, proxy::ProxyConnector};

/// The section `google_iam` of a target of remote write, with the keys of Prometheus.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct GoogleIamSettings {
    credentials_file: Option<String>,
}

impl GoogleIamSettings {
    /// Finds the credentials, and sends nothing yet. Errors: `Invalid` for an unusable file.
    pub fn tokens(&self, environment: &Environment) -> Result<TokenSource> {
        let named = self.credentials_file.as_deref().filter(|path| !path.is_empty());
        let Some(path) = named.map(PathBuf::from).or_else(|| gcs::credentials_file(environment))
        else {
            let host = environment.get("GCE_METADATA_HOST").unwrap_or("metadata.google.internal");
            let url =
                format!("http://{host}/computeMetadata/v1/instance/service-accounts/default/token");
            return TokenSource::of_endpoint(
                url,
                Grant::Metadata("metadata-flavor", Secret::new("Google")),
            );
        };
        if let Some(federated) = external_account::read(&path, &ClientOptions::new())? {
            return Ok(TokenSource(Provider::GoogleFile(federated)));
        }
        // The library offers its credentials only through a store. Their scope covers all services.
        let store = GoogleCloudStorageBuilder::new()
            .with_bucket_name("unused")
            .with_application_credentials(path.to_string_lossy())
            .with_http_connector(ProxyConnector)
            .build();
        let doing = format!("reading the Google credentials in {}", path.display());
        let store = store.map_err(|error| Error::invalid(doing).with_source(error))?;
        Ok(TokenSource(Provider::GoogleFile(store.credentials().clone())))
    }
}
