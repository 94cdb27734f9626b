//! `<data>/dev.env`: environment variables with the fleet's endpoint and credentials, for S3 tools.

use bulkhead_model::text::without_bom;
use std::{collections::HashMap, net::SocketAddr};

/// Credentials of the `dev` account.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    pub access_key_id: String,
    pub secret_access_key: String,
}

/// Returns the file's text. The values need no quotes, because they contain no characters that are special to a shell.
pub fn render(endpoint: SocketAddr, region: &str, credentials: &Credentials) -> String {
    format!(
        "# Settings of the local fleet for S3 tools. Use as: . dev.env\n\
         export AWS_ENDPOINT_URL=http://{endpoint}\n\
         export AWS_ACCESS_KEY_ID={}\n\
         export AWS_SECRET_ACCESS_KEY={}\n\
         export AWS_REGION={region}\n\
         export AWS_DEFAULT_REGION={region}\n",
        credentials.access_key_id, credentials.secret_access_key
    )
}

/// Reads the credentials from the file's text; `None` if one is missing.
pub fn parse(text: &str) -> Option<Credentials> {
    let text = without_bom(text);
    let assignments: HashMap<&str, &str> =
        text.lines().filter_map(|line| line.strip_prefix("export ")?.split_once('=')).collect();
    Some(Credentials {
        access_key_id: (*assignments.get("AWS_ACCESS_KEY_ID")?).into(),
        secret_access_key: (*assignments.get("AWS_SECRET_ACCESS_KEY")?).into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn env_file_has_all_variables_and_round_trips_credentials() {
        let credentials = Credentials { access_key_id: "BKEXAMPLE".into(), secret_access_key: "s3cret".into() };
        let text = render("127.0.0.1:9000".parse().expect("an address"), "us-east-1", &credentials);
        for line in [
            "export AWS_ENDPOINT_URL=http://127.0.0.1:9000",
            "export AWS_ACCESS_KEY_ID=BKEXAMPLE",
            "export AWS_SECRET_ACCESS_KEY=s3cret",
            "export AWS_REGION=us-east-1",
            "export AWS_DEFAULT_REGION=us-east-1",
        ] {
            assert!(text.lines().any(|actual| actual == line), "{line} is not in\n{text}");
        }

        assert!(parse(&text) == Some(credentials));
        assert!(parse("export AWS_ACCESS_KEY_ID=x\n").is_none());
        assert!(parse("\u{feff}export AWS_ACCESS_KEY_ID=x\r\nexport AWS_SECRET_ACCESS_KEY=y\r\n").is_some());
    }
}
