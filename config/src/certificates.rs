//! Loads the certificates and keys of all ports for `-config.verify`, so that a key that does not match
//! its certificate is found before a rollout.

use std::{fs::File, io};

use skein_base::error::{Error, Result};
use skein_ingest::receivers::all::ReceiverSettings;
use skein_net::tls::{Pem, Tls, client::ClientTls};

use super::{Loaded, walk::Warning};

impl Loaded {
    /// Loads the certificates, as a start would. Settings are often checked on another machine than they
    /// run on, so a file that cannot be opened gets only a note. Errors: `Invalid`, naming the section.
    pub fn check_certificates(&mut self) -> Result<()> {
        let ReceiverSettings { otlp, jaeger, zipkin, opencensus } = &self.receivers;
        let receivers = [
            otlp.grpc_tls.clone(),
            otlp.http_tls.clone(),
            jaeger.grpc.as_ref().and_then(|receiver| receiver.tls.clone()),
            jaeger.thrift_http.as_ref().and_then(|receiver| receiver.tls.clone()),
            zipkin.as_ref().and_then(|receiver| receiver.tls.clone()),
            opencensus.as_ref().and_then(|receiver| receiver.tls.clone()),
        ];
        let mut ports = vec![
            ("server.http_tls_config", self.settings.server.http_tls()?),
            ("server.grpc_tls_config", self.settings.server.grpc_tls()?),
        ];
        ports.extend(receivers.map(|tls| ("distributor.receivers", tls)));
        for (section, tls) in ports {
            let Some(tls) = tls else { continue };
            let files = [Some(&tls.certificate), Some(&tls.key), tls.client_authorities.as_ref()];
            self.check(section, files, || Tls::open(tls.clone()).map(drop))?;
        }
        if let Ok(Some(tls)) = self.settings.cluster.client_tls.settings() {
            let own = tls.certificate.as_ref();
            let (certificate, key) = own.map(|(certificate, key)| (certificate, key)).unzip();
            let files = [certificate, key, tls.authorities.as_ref()];
            self.check("cluster.client_tls", files, || ClientTls::open(tls.clone()).map(drop))?;
        }
        Ok(())
    }

    fn check(
        &mut self,
        section: &str,
        files: [Option<&Pem>; 3],
        load: impl FnOnce() -> io::Result<()>,
    ) -> Result<()> {
        for file in files.into_iter().flatten() {
            if let Pem::File(path) = file
                && let Err(error) = File::open(path)
            {
                let text = format!("{section}: not checked: {}: {error}", path.display());
                self.warnings.push(Warning { text, is_harmless: true });
                return Ok(());
            }
        }
        load().map_err(|error| Error::invalid(format!("configuration: {section}: {error}")))
    }
}
