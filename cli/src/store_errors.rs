//! Rewrites the XML error responses of S3, GCS and Azure for the terminal. The object store library
//! exposes them only as text.

/// Returns `error` with the code and message of its XML response instead of the XML, and with the
/// settings to check. Returns None if it has no such response.
pub fn explain(error: &str) -> Option<String> {
    let status = error.find("status code: ")?;
    let (before, rest) = error.split_at(status + error[status..].find('<')?);
    let (xml, after) = rest.split_once("</Error>")?;
    let element = |name: &str| Some(xml.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    let code = element("Code")?;
    // Azure begins with a byte-order mark.
    let mut text = format!("{}{code}", before.trim_end_matches('\u{feff}'));
    let details = ["Message", "Details", "AuthenticationErrorDetail", "Region", "Endpoint"];
    for detail in details.into_iter().filter_map(element) {
        text.push_str(": ");
        text.push_str(detail.lines().next().unwrap_or_default().trim_end_matches('.'));
    }
    text.push_str(after.trim_end());
    if let Some(advice) = advice(code, before) {
        text.push_str(". ");
        text.push_str(advice);
    }
    Some(text)
}

/// `request` is the library's description of the request that failed.
fn advice(code: &str, request: &str) -> Option<&'static str> {
    Some(match code {
        "SignatureDoesNotMatch" => {
            "Check storage.trace.s3.secret_key or, if access_key is not set, \
             AWS_SECRET_ACCESS_KEY and the other sources in docs/reference/object-store.md#credentials"
        }
        "InvalidAccessKeyId" => {
            "Check storage.trace.s3.access_key or, if it is not set, AWS_ACCESS_KEY_ID and the \
             other sources in docs/reference/object-store.md#credentials"
        }
        "ExpiredToken" | "InvalidToken" => {
            "Renew storage.trace.s3.session_token or AWS_SESSION_TOKEN"
        }
        "AuthenticationFailed" => {
            "Check storage.trace.azure.storage_account_name, and storage_account_key or AZURE_STORAGE_KEY"
        }
        "AccessDenied" | "AuthorizationFailure" | "AuthorizationPermissionMismatch" => {
            "Check the credentials and bucket permissions: see docs/reference/object-store.md"
        }
        "NoSuchBucket" => "Create the bucket, or check storage.trace.s3.bucket or gcs.bucket_name",
        "ContainerNotFound" => "Create the container, or check storage.trace.azure.container_name",
        // A listing names no key, so the server has taken the bucket's name in the path for one.
        "NoSuchKey" if request.contains("list request") => {
            "Remove the bucket's name from storage.trace.s3.endpoint, and check forcepathstyle"
        }
        "InvalidBucketName" => {
            "Write only the name in storage.trace.s3.bucket, without s3:// or a path; a path \
             belongs in prefix"
        }
        "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException" | "InvalidRegion" => {
            "Check storage.trace.s3.region"
        }
        "PermanentRedirect" | "TemporaryRedirect" => {
            "Set storage.trace.s3.endpoint and region to those of the bucket"
        }
        "InvalidURI" | "InvalidUri" => {
            "Check storage.trace.s3.endpoint and forcepathstyle, or storage.trace.azure.endpoint_suffix"
        }
        "KMS.NotFoundException" | "KMS.DisabledException" => {
            "Check storage.trace.s3.sse.kms_key_id"
        }
        "RequestTimeTooSkewed" => "Correct the system clock",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_response_of_a_store_is_rewritten() {
        let azure = "status code: 409: \u{feff}<?xml?><Error><Code>Odd</Code>\
                     <Message>Busy.\nTime:1</Message></Error>; run it again";
        assert_eq!(explain(azure).as_deref(), Some("status code: 409: Odd: Busy; run it again"));
        assert_eq!(explain("status code: 502: <html>Bad Gateway</html>"), None);
        assert_eq!(explain("cannot cast '<Error><Code>AccessDenied</Code></Error>'"), None);
    }
}
