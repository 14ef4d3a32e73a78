//! Values that would keep their bytes after their expiry.

use shoal_protocol::object::ContentType;

use super::*;

/// Returns whether a write of such a value is refused: with and without a session, at the top level
/// and in a field.
fn is_refused(content_type: &str, expires_at: Option<WallTime>) -> Vec<bool> {
    let value = Value {
        content_type: ContentType::new(content_type).unwrap(),
        bytes: "1".into(),
        expires_at,
    };
    let put = Operation::Put { value };
    let nested = Operation::MapUpdate { field: "field".into(), operation: Box::new(put.clone()) };
    let requests = [put, nested].into_iter().flat_map(|operation| {
        let mint = Mint { dot: Dot { actor: SESSION, n: 1 }, prev: 0, hlc: Hlc(1), total: None };
        let delta = bind(&operation, &mint, &Object::default()).unwrap().encode();
        let write = client::Write {
            place: place(),
            delta,
            contexts: Vec::new(),
            w: None,
            quorum: None,
            can_fall_back: false,
            is_restore: false,
            must_win: false,
            has_read: false,
            level: None,
            document_end: None,
            copy_check: None,
        };
        let operate = client::Operate {
            place: place(),
            operation,
            context: None,
            w: None,
            quorum: None,
            level: None,
            is_lifetime_new: false,
        };
        [DataRequest::Write(write), DataRequest::Operate(operate)]
    });
    let is_refused = |request| {
        let mut scene = Scene::new();
        scene.start(request);
        scene.trace.contains("cannot expire")
    };
    requests.map(is_refused).collect()
}

#[test]
fn a_value_that_would_keep_its_bytes_cannot_have_an_expiry() {
    for content_type in ["~", "~/x", "é/x"] {
        assert_eq!(is_refused(content_type, Some(WallTime(0))), [true; 4], "{content_type}");
        assert_eq!(is_refused(content_type, None), [false; 4], "{content_type}");
    }
    assert_eq!(is_refused("video/mp4", Some(WallTime(0))), [false; 4]);
}
