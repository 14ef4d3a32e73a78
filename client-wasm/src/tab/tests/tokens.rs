//! Tests of writes that a node refuses for their access token.

use super::*;

#[test]
fn a_forbidden_write_is_repeated_with_the_next_token_and_is_not_in_doubt() {
    let mut rig = Rig::new();
    write_at(&mut rig, now().wall);
    let first = rig.forbid();
    rig.connect();
    let second = rig.forbid();
    rig.act(|tab, out| tab.confirm_refusal(now(), first, out));
    assert_eq!(rig.tab.replica().pending_count(), 1);
    rig.act(|tab, out| tab.confirm_refusal(now(), second, out));
    assert_eq!(rig.tab.replica().given_up()[0].failure, Failure::Refused(forbidden()));
}

#[test]
fn a_write_waits_if_its_token_has_expired_and_is_rejected_if_there_was_none() {
    for has_token in [true, false] {
        let mut rig = Rig::new();
        rig.tab.has_token = has_token;
        write_at(&mut rig, now().wall);
        rig.respond_with(Err(RequestError::Unauthenticated { reason: "no valid token".into() }));
        assert_eq!(
            (rig.tab.replica().pending_count(), rig.tab.is_connected()),
            (usize::from(has_token), !has_token)
        );
    }
}
