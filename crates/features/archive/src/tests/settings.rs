//! Settings are obeyed, or rejected by name.

use tempfile::NamedTempFile;

use super::*;

const KEYS: &str = "AWS_ACCESS_KEY_ID=id AWS_SECRET_ACCESS_KEY=key";

fn variables(line: &str) -> Vec<(&str, &str)> {
    line.split(' ')
        .filter_map(|pair| pair.split_once('='))
        .collect()
}

fn file(text: &str) -> (NamedTempFile, String) {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    let path = file.path().display().to_string();
    (file, path)
}

/// Makes no request.
fn resolved(line: &str) -> Settings {
    let mut settings = Settings::read(
        Cloud::S3,
        &access(&variables(line), false),
        Default::default(),
    )
    .unwrap();
    crate::s3::resolve(&mut settings, "b").unwrap();
    settings
}

#[test]
fn endpoints_follow_the_region_and_the_addressing_style() {
    let (style, flag) = (
        "AWS_S3_ADDRESSING_STYLE=virtual",
        "AWS_VIRTUAL_HOSTED_STYLE_REQUEST=true",
    );
    for (endpoint, more, host, is_virtual) in [
        ("", "", "s3.us-east-1.amazonaws.com", false),
        (
            "",
            "AWS_REGION=cn-north-1",
            "s3.cn-north-1.amazonaws.com.cn",
            false,
        ),
        ("", flag, "b.s3.us-east-1.amazonaws.com", true),
        ("https://s.invalid:9000/", style, "b.s.invalid:9000", true),
        ("https://alias.invalid/", flag, "alias.invalid", true),
        (
            "https://oss-cn-beijing.aliyuncs.com",
            "",
            "b.oss-cn-beijing.aliyuncs.com",
            true,
        ),
        (
            "https://cos.ap-beijing.myqcloud.com",
            flag,
            "b.cos.ap-beijing.myqcloud.com",
            true,
        ),
        (
            "https://b.cos.ap-beijing.myqcloud.com",
            style,
            "b.cos.ap-beijing.myqcloud.com",
            true,
        ),
        (
            "https://cos.ap-beijing.myqcloud.com",
            "AWS_S3_ADDRESSING_STYLE=path",
            "cos.ap-beijing.myqcloud.com",
            false,
        ),
    ] {
        let settings = resolved(&format!("AWS_ENDPOINT_URL={endpoint} {more}"));
        assert_eq!(settings.0["aws_endpoint_url_s3"], format!("https://{host}"));
        assert_eq!(
            settings.is_on("aws_virtual_hosted_style_request"),
            is_virtual,
            "{host}"
        );
    }
    for (line, host) in [
        (
            "AWS_DEFAULT_REGION=cn-north-1",
            "sts.cn-north-1.amazonaws.com.cn",
        ),
        (
            "AWS_ENDPOINT_URL=https://s.invalid AWS_S3_ADDRESSING_STYLE=virtual",
            "s.invalid",
        ),
        (
            "AWS_ENDPOINT_URL=https://s.invalid AWS_ENDPOINT_URL_STS=https://t.invalid",
            "t.invalid",
        ),
        (
            "AWS_ENDPOINT_URL=https://s3.amazonaws.com",
            "sts.us-east-1.amazonaws.com",
        ),
    ] {
        assert_eq!(
            resolved(line).0["aws_endpoint_url_sts"],
            format!("https://{host}")
        );
    }
}

#[test]
fn a_config_file_supplies_defaults_and_only_its_s3_block_applies() {
    let (_file, path) = file(
        "[default]\nunknown_name = \"\n[profile p]\nregion = a\noutput = json\ns3 =\n\taddressing_style = virtual\n\
         \tendpoint_url = https://s.invalid\ndynamodb =\n  endpoint_url = https://d.invalid\nca_bundle = ca\n",
    );
    let settings = resolved(&format!(
        "AWS_CONFIG_FILE={path} AWS_PROFILE=p AWS_REGION=b"
    ));
    assert_eq!(
        [
            "aws_region",
            "aws_endpoint_url_s3",
            "aws_endpoint_url",
            "aws_ca_bundle"
        ]
        .map(|name| settings.get(name)),
        [Some("b"), Some("https://b.s.invalid"), None, Some("ca")]
    );
}

#[test]
fn a_value_is_read_exactly_or_its_line_is_named() {
    for (written, expected) in [
        ("abc\t# ours", Ok("abc")),
        ("abc ; ours", Ok("abc")),
        ("a#b;c", Ok("a#b;c")),
        ("'a #\"'\t# ours", Ok("a #\"")),
        ("abc\nGOMAXPROCS=2\nETCD_NAME=\"", Ok("abc")),
        (
            "\"abc",
            Err("line 1: AWS_SECRET_ACCESS_KEY has no closing quote"),
        ),
        ("abc'", Err("no opening quote")),
        ("\"abc\"d", Err("after its closing quote")),
        ("“abc”", Err("typographic")),
        (
            "x\nAWS_SSE_KMS_KEYID=abc",
            Err("line 2: AWS_SSE_KMS_KEYID is not a known"),
        ),
        ("x\n[default]\nabc==", Err("line 3: this is not a known")),
    ] {
        let mut settings = Settings::default();
        match (
            settings.add(Cloud::S3, &format!("AWS_SECRET_ACCESS_KEY={written}")),
            expected,
        ) {
            (Ok(()), Ok(value)) => assert_eq!(settings.secrets(), [value]),
            (Err(why), Err(cause)) => assert!(why.contains(cause) && !why.contains("abc"), "{why}"),
            other => panic!("{written}: {other:?}"),
        }
    }
}

#[test]
fn a_setting_that_would_be_ignored_is_rejected_by_name() {
    let (_file, path) = file(r#"{"type": "external_account"}"#);
    for (line, advice) in [
        ("AWS_SECRET_ACCESS_KEY=\"abc", "quote"),
        ("AWS_SECRET_ACCESS_KEY=abc\t#ours", "comment"),
        ("AWS_S3_ADDRESSING_STYLE=dns", "virtual"),
        (
            "AWS_S3_ADDRESSING_STYLE=virtual AWS_ENDPOINT_URL=http://127.0.0.1",
            "host name",
        ),
        (
            "AWS_S3_ADDRESSING_STYLE=path AWS_VIRTUAL_HOSTED_STYLE_REQUEST=1",
            "contradicts",
        ),
        ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST=virtual", "true or false"),
        ("AWS_SERVER_SIDE_ENCRYPTION=kms", "aws:kms"),
        (
            "AWS_SSE_KMS_KEY_ID=k AWS_SERVER_SIDE_ENCRYPTION=AES256",
            "aws:kms",
        ),
        ("AWS_SSE_CUSTOMER_KEY_BASE64=a2V5", "sse-c"),
        ("AWS_CHECKSUM_ALGORITHM=md5", "sha256"),
        ("AWS_TIMEOUT=0", "90s"),
        (
            "AWS_ALLOW_HTTP=false AWS_ENDPOINT_URL=http://127.0.0.1",
            "http://",
        ),
        ("AWS_USE_FIPS_ENDPOINT=true", "AWS_ENDPOINT_URL_S3"),
        ("AWS_PROXY_URL=http://127.0.0.1", "HTTPS_PROXY"),
        (
            "AWS_SOURCE_PROFILE=p AWS_ROLE_ARN=r AWS_ACCESS_KEY_ID=id",
            "not supported",
        ),
        ("AWS_CREDENTIAL_PROCESS=p", "not supported"),
        ("AWS_PROFILE=p", "AWS_SHARED_CREDENTIALS_FILE"),
        ("AWS_ROLE_ARN=r", "AWS_WEB_IDENTITY_TOKEN_FILE"),
        (
            "AWS_CONTAINER_CREDENTIALS_FULL_URI=http://127.0.0.1",
            "TOKEN_FILE",
        ),
        ("AZURE_STORAGE_CONNECTION_STRING=a", "not supported"),
        (
            &format!("GOOGLE_APPLICATION_CREDENTIALS={path}"),
            "service account key",
        ),
    ] {
        let url = match &line[..2] {
            "AW" => "s3://b",
            "AZ" => "az://b",
            _ => "gs://b",
        };
        let variables = variables(line);
        let why = writer(url, &variables, false).err().expect(line);
        assert!(
            why.contains(&format!(": {} ", variables[0].0)) && why.contains(advice),
            "{line}: {why}"
        );
    }
}

#[test]
fn settings_without_an_effect_are_accepted() {
    let (_file, path) = file(
        "[default]\nsource_profile = a\nrole_arn = r\ngranted_sso_region = x\nAWS_S3_FORCE_PATH_STYLE=true\nAWS_S3_BUCKET=b",
    );
    for line in [
        "AWS_STORAGE_CLASS=STANDARD AWS_ACL=private",
        "AWS_USE_DUALSTACK_ENDPOINT=true AWS_ENDPOINT_URL_S3=http://127.0.0.1",
        &format!("AWS_CONFIG_FILE={path}"),
    ] {
        let line = format!("{KEYS} {line}");
        assert_eq!(
            writer("s3://b", &variables(&line), false).err(),
            None,
            "{line}"
        );
    }
}

/// Uploads one object, and returns the heads of all requests. The mock, `@` in `line`, is the
/// bucket, every token service and the proxy, so no request can leave the machine.
fn upload(line: &str, uses_metadata: bool) -> Result<String, String> {
    const STS: &str = "<R><AssumeRoleWithWebIdentityResult><Credentials><SessionToken>from-sts</SessionToken>\
        <SecretAccessKey>s</SecretAccessKey><AccessKeyId>k</AccessKeyId><Expiration>2999-01-01T00:00:00Z</Expiration>\
        </Credentials></AssumeRoleWithWebIdentityResult></R>";
    const POD: &str = r#"{"AccessKeyId":"k","SecretAccessKey":"s","Token":"from-agent","Expiration":"2999-01-01T00:00:00Z"}"#;
    let (url, seen) = serve(|_, head| {
        (
            "200 OK",
            if head.starts_with("POST") { STS } else { POD }.into(),
        )
    });
    let line = format!("AWS_ENDPOINT_URL=@ AWS_METADATA_ENDPOINT=@ HTTPS_PROXY=@ {line}")
        .replace("=@", &format!("={url}"));
    writer("s3://b", &variables(&line), uses_metadata)?.put(TIMELINE, KIND, "x".into())?;
    Ok(seen.lock().unwrap().clone())
}

#[test]
fn encryption_web_identity_and_pod_identity_reach_the_request() {
    let (_file, token) = file("jwt");
    let kms = format!("{KEYS} AWS_SSE_KMS_KEY_ID=alias/k AWS_USE_FIPS_ENDPOINT=false");
    let web = format!("AWS_ROLE_ARN=r AWS_WEB_IDENTITY_TOKEN_FILE={token}");
    let pod = format!(
        "AWS_CONTAINER_CREDENTIALS_FULL_URI=@/v1 AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE={token}"
    );
    for (line, expected) in [
        (
            &kms,
            ["server-side-encryption: aws:kms", "kms-key-id: alias/k"],
        ),
        (&web, ["WebIdentityToken=jwt", "security-token: from-sts"]),
        (&pod, ["authorization: jwt", "security-token: from-agent"]),
    ] {
        let heads = upload(line, *line == pod).unwrap();
        assert!(expected.iter().all(|part| heads.contains(part)), "{heads}");
    }
    assert!(upload(&pod, false).unwrap_err().contains("Pod Identity"));
    assert!(
        upload("AWS_EC2_METADATA_DISABLED=true", true)
            .unwrap_err()
            .contains("DISABLED")
    );
}

#[test]
fn a_lenient_writer_pauses_only_for_the_destination_and_encryption() {
    let location = || crate::Location::parse("s3://bucket/path").unwrap();
    for (line, is_paused) in [
        ("AWS_STORAGE_CLASS=GLACIER", false),
        ("AWS_TIMEOUT=soon", false),
        ("AWS_FAVORITE_COLOR=blue", false),
        ("AWS_USE_FIPS_ENDPOINT=true", true),
        ("AWS_ENDPIONT_URL=https://s.invalid", true),
        ("AWS_SERVER_SIDE_ENCRYPTION=yes", true),
        ("AWS_ACL=public-read\nAWS_KMS_KEY=1", true),
    ] {
        let (_file, path) = file(&format!("{}\n{line}", KEYS.replace(' ', "\n")));
        let access = Access {
            file: Some(path.into()),
            ..Access::default()
        };
        assert!(
            Archive::writer(location(), &access, Vec::new()).is_err(),
            "{line}"
        );
        let archive = Archive::lenient_writer(location(), &access, Vec::new()).unwrap();
        assert_eq!(archive.check_settings().is_err(), is_paused, "{line}");
    }
}

#[test]
fn a_path_style_setting_without_effect_names_the_right_one() {
    let warning = |more| {
        crate::s3::warning(&resolved(&format!(
            "AWS_ENDPOINT_URL=https://s.invalid AWS_S3_FORCE_PATH_STYLE={more}"
        )))
    };
    assert!(
        warning("false")
            .unwrap()
            .contains("AWS_S3_ADDRESSING_STYLE=virtual")
    );
    assert_eq!(warning("true"), None);
    assert_eq!(warning("false AWS_S3_ADDRESSING_STYLE=virtual"), None);
}
