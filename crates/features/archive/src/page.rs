//! Checks one page of a bucket listing before `object_store` parses it. The library would accept a
//! web page as an empty listing, and fails a whole page for one key that is not a valid path.

use http::Uri;
use object_store::path::Path;

pub(crate) fn is_requested(uri: &Uri) -> bool {
    let mut pairs = uri.query().unwrap_or_default().split('&');
    pairs.any(|pair| ["list-type=2", "comp=list"].contains(&pair))
}

/// Removes the rows whose keys cannot belong to a repository. The error describes the response.
pub(crate) fn sanitize(body: &[u8]) -> Result<String, &'static str> {
    let start = String::from_utf8_lossy(&body[..body.len().min(1024)]);
    let [open, close, key] = if start.contains("<EnumerationResults") {
        ["<Blob>", "</Blob>", "<Name>"]
    } else if start.contains("ListBucket") || start.contains("ListObjects") {
        ["<Contents>", "</Contents>", "<Key>"]
    } else {
        return Err("something other than a listing");
    };
    let page = String::from_utf8_lossy(body);
    if page.contains("<IsTruncated>true")
        && text_of(&page, "<NextContinuationToken>").is_none_or(str::is_empty)
    {
        return Err("a truncated listing without the continuation token of ListObjectsV2");
    }
    // A key cannot imitate a tag, because XML escapes `<`.
    let kept = page
        .split_inclusive(close)
        .map(|part| match part.split_once(open) {
            Some((before, row)) if text_of(row, key).is_some_and(|key| !is_valid(key)) => before,
            _ => part,
        });
    Ok(kept.collect())
}

fn text_of<'a>(xml: &'a str, tag: &str) -> Option<&'a str> {
    xml.split_once(tag)?.1.split('<').next()
}

/// Whether the library reads this XML-escaped key without an error and without normalizing it.
fn is_valid(key: &str) -> bool {
    let is_printable = |reference: &str| {
        let number = reference.split(';').next().unwrap_or_default();
        let code = number
            .strip_prefix('x')
            .map_or(number.parse(), |hex| u32::from_str_radix(hex, 16));
        code.ok()
            .and_then(char::from_u32)
            .is_some_and(|c| !c.is_control())
    };
    key.split("&#").skip(1).all(is_printable)
        && Path::parse(key.trim_end()).is_ok_and(|path| path.as_ref() == key)
}
