//! Signs requests to other services of Amazon than S3, with credentials from the same places.

use std::{collections::HashMap, sync::Arc};

use std::collections::BTreeMap;

use async_trait::async_trait;
use bytes::Bytes;
use object_store::{
    ClientOptions,
    aws::{AwsAuthorizer, AwsCredential, AwsCredentialProvider},
    client::HttpRequest,
};
use serde::{Deserialize, Serialize};
use skein_base::{
    clock::SystemClock,
    error::{Error, Result},
};

use super::{
    S3Settings, Secret,
    aws_credentials::{self, amazon_domain},
    environment::Environment,
    http::{Http, encoded, request, xml_text},
    renewal::{Issued, Issuer, Renewed},
};

/// The section `sigv4` of a target of remote write, with the keys of Prometheus.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Sigv4Settings {
    region: String,
    access_key: String,
    secret_key: Secret,
    profile: String,
    role_arn: String,
    external_id: String,
    /// The name of the role's session. Empty means `skein`.
    session_name: String,
    /// The tags of that session, which policies can require.
    tags: BTreeMap<String, String>,
    use_fips_sts_endpoint: bool,
    /// Empty means `aps`, Amazon's managed Prometheus.
    service_name: String,
}

/// Signs requests for one service in one region.
#[derive(Debug)]
pub struct Signer {
    credentials: AwsCredentialProvider,
    region: String,
    service: String,
}

impl Signer {
    /// Finds the source of credentials, and sends nothing yet. Errors: `Invalid`, naming the key.
    pub fn new(settings: &Sigv4Settings, environment: &Environment) -> Result<Self> {
        let region = match settings.region.as_str() {
            "" => environment.first(&["AWS_REGION", "AWS_DEFAULT_REGION"]),
            region => Some(region),
        };
        let region = region.ok_or_else(|| Error::invalid("sigv4: set region, or AWS_REGION"))?;
        if settings.access_key.is_empty() != settings.secret_key.is_empty() {
            return Err(Error::invalid("sigv4: set both access_key and secret_key, or neither"));
        }
        let keys = S3Settings {
            region: region.to_owned(),
            access_key: settings.access_key.clone(),
            secret_key: settings.secret_key.clone(),
            ..S3Settings::default()
        };
        // Keys for MinIO are of no use here, and a named profile goes before the environment.
        let profile = Some(settings.profile.as_str()).filter(|name| !name.is_empty());
        let variables: Environment = environment
            .starting_with("")
            .filter(|(name, _)| !name.starts_with("MINIO_"))
            .filter(|(name, _)| profile.is_none() || !name.starts_with("AWS_ACCESS_KEY"))
            .chain(profile.map(|name| ("AWS_PROFILE", name)))
            .collect();
        let signer = |credentials, service: &str| Self {
            credentials,
            region: region.to_owned(),
            service: service.to_owned(),
        };
        let mut credentials = aws_credentials::provider(&keys, &variables)?;
        if !settings.role_arn.is_empty() {
            let role = Role::new(settings, signer(credentials, "sts"), environment)?;
            credentials = Arc::new(Renewed::new(role, Arc::new(SystemClock)));
        }
        let service = &settings.service_name;
        Ok(signer(credentials, if service.is_empty() { "aps" } else { service }))
    }

    /// Returns a signed POST request. Further headers may be added to it. Errors: `Unavailable` if
    /// there are no credentials, `Invalid` for a wrong address.
    pub async fn post(&self, url: &str, body: Bytes) -> Result<HttpRequest> {
        let unsigned = request("POST", url, &HashMap::new(), String::new())?;
        self.sign(unsigned.map(|_| body.into())).await
    }

    async fn sign(&self, mut request: HttpRequest) -> Result<HttpRequest> {
        let missing =
            |error| Error::unavailable("finding credentials for sigv4").with_source(error);
        let keys = self.credentials.get_credential().await.map_err(missing)?;
        // The library panics at a text that no header can have, and at an address without a scheme.
        let mut texts = [&keys.key_id, &self.region, &self.service].into_iter().chain(&keys.token);
        if texts.any(|text| !text.bytes().all(|byte| byte.is_ascii_graphic()))
            || request.uri().scheme().is_none()
        {
            return Err(Error::invalid(
                "sigv4: a key or the region contains whitespace, or the URL does not start with https://",
            ));
        }
        AwsAuthorizer::new(&keys, &self.service, &self.region).authorize(&mut request, None);
        Ok(request)
    }
}

/// Gets the temporary keys of `role_arn` from the security token service.
#[derive(Debug)]
struct Role {
    signer: Signer,
    endpoint: String,
    form: String,
    http: Http,
}

impl Role {
    fn new(settings: &Sigv4Settings, signer: Signer, environment: &Environment) -> Result<Self> {
        let host = if settings.use_fips_sts_endpoint { "sts-fips" } else { "sts" };
        let endpoint = match environment.get("AWS_ENDPOINT_URL_STS") {
            Some(endpoint) => endpoint.to_owned(),
            None => format!("https://{host}.{}.{}", signer.region, amazon_domain(&signer.region)),
        };
        let role = encoded(&settings.role_arn);
        let session =
            if settings.session_name.is_empty() { "skein" } else { &settings.session_name };
        let mut form = format!(
            "Action=AssumeRole&Version=2011-06-15&RoleSessionName={}&RoleArn={role}",
            encoded(session)
        );
        for (number, (key, value)) in (1..).zip(&settings.tags) {
            form += &format!("&Tags.member.{number}.Key={}", encoded(key));
            form += &format!("&Tags.member.{number}.Value={}", encoded(value));
        }
        if !settings.external_id.is_empty() {
            form += &format!("&ExternalId={}", encoded(&settings.external_id));
        }
        Ok(Self { signer, endpoint, form, http: Http::new(&ClientOptions::new())? })
    }
}

#[async_trait]
impl Issuer for Role {
    type Credential = AwsCredential;

    async fn issue(&self, _now_unix_nano: u64) -> Result<Issued<AwsCredential>> {
        let kind = ("content-type".to_owned(), "application/x-www-form-urlencoded".to_owned());
        let unsigned = request("POST", &self.endpoint, &HashMap::from([kind]), self.form.clone())?;
        let answer = self.http.send(self.signer.sign(unsigned).await?).await?;
        if answer.status != 200 {
            let (status, reason) =
                (answer.status, xml_text(&answer.body, "Message").unwrap_or_default());
            return Err(Error::unavailable(format!("assuming sigv4.role_arn: {status} {reason}")));
        }
        aws_credentials::of_sts(&answer.body).map(Issued::from)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;

    #[tokio::test]
    async fn a_role_is_assumed_once_and_its_keys_sign() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let issuer = tokio::spawn(async move {
            let (mut stream, mut asked) = (listener.accept().await.unwrap().0, Vec::new());
            while !asked.ends_with(b"&RoleArn=arn%3Awriter") {
                asked.push(stream.read_u8().await.unwrap());
            }
            let answer = "HTTP/1.0 200 OK\r\n\r\n<AccessKeyId>ROLE</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>";
            stream.write_all(answer.as_bytes()).await.unwrap();
            String::from_utf8(asked).unwrap()
        });
        let environment = Environment::from_iter([
            ("AWS_ACCESS_KEY_ID", "OWN"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
            ("AWS_REGION", "eu-west-1"),
            ("AWS_EC2_METADATA_DISABLED", "true"),
            ("AWS_ENDPOINT_URL_STS", url.as_str()),
        ]);
        let settings = Sigv4Settings { role_arn: "arn:writer".into(), ..Default::default() };
        let signer = Signer::new(&settings, &environment).unwrap();
        for _ in 0..2 {
            let signed = signer.post(&url, "samples".into()).await.unwrap();
            let proof = signed.headers()["authorization"].to_str().unwrap();
            assert!(proof.contains("=ROLE/") && proof.contains("/eu-west-1/aps/"), "{proof}");
            assert_eq!(signed.headers()["x-amz-security-token"], "t");
        }
        let asked = issuer.await.unwrap();
        assert!(asked.contains("=OWN/") && asked.contains("/eu-west-1/sts/"), "{asked}");
    }
}
