//! The laws of the fair queue.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

const fn tenant(credential: u64, subject: u64) -> Tenant {
    Tenant { credential, subject, weight: 100 }
}

/// Serves one item, whose value is its cost, and queues it again.
fn cycle(queue: &mut FairQueue<u64>) -> (Tenant, u64) {
    let (tenant, cost) = queue.pop().unwrap();
    queue.charge(tenant, cost);
    queue.push(tenant, cost);
    (tenant, cost)
}

fn subjects_count<T>(queue: &FairQueue<T>) -> usize {
    queue.credentials.flows.values().map(|credential| credential.content.flows.len()).sum()
}

proptest! {
    #[test]
    fn busy_credentials_share_by_weight_whatever_their_costs_and_subjects(
        credentials in vec((1..1_000_u16, 1..1_000_u64, 1..9_u64), 2..5),
    ) {
        let mut queue = FairQueue::new();
        for (credential, &(weight, cost, subjects_count)) in (0..).zip(&credentials) {
            for subject in 0..subjects_count {
                queue.push(Tenant { credential, subject, weight }, cost);
            }
        }
        let mut served = vec![0.0; credentials.len()];
        for _ in 0..200 {
            let (tenant, cost) = cycle(&mut queue);
            let own = served[tenant.credential as usize];
            prop_assert!(served.iter().all(|other| own <= other + 0.01), "{:?} is ahead in {:?}", tenant, served);
            served[tenant.credential as usize] += cost as f64 / f64::from(tenant.weight);
        }
    }

    #[test]
    fn each_item_leaves_once_and_those_of_a_tenant_in_order(steps in vec((0..9_u8, 0..3_u64, 0..3_u64), 0..100)) {
        let mut queue = FairQueue::new();
        let mut model: Vec<(Tenant, usize)> = Vec::new();
        for (number, (step, credential, subject)) in steps.into_iter().enumerate() {
            let of = tenant(credential, subject);
            let mut left = Vec::new();
            match step {
                0 => {
                    let next = queue.peek().map(|(tenant, item)| (tenant, *item));
                    left.extend(queue.pop());
                    prop_assert_eq!((left.first(), left.is_empty()), (next.as_ref(), model.is_empty()));
                    prop_assert_eq!(left.first(), model.iter().find(|item| item.0 == left[0].0));
                }
                1 => queue.charge(of, number as u64),
                2 => left.extend(queue.shed(queue.size().saturating_sub(1))),
                3 => left.extend(queue.remove(of, |item| item % 2 == 0).map(|item| (of, item))),
                4 => {
                    left = queue.extract_if(|_, item| item % 3 == 0);
                    prop_assert!(left.iter().all(|item| item.1 % 3 == 0) && queue.iter().all(|item| item.1 % 3 != 0));
                }
                _ => {
                    queue.push_sized(of, number, number);
                    model.push((of, number));
                }
            }
            model.retain(|item| !left.contains(item));
            prop_assert_eq!((queue.len(), queue.check_invariants()), (model.len(), Ok(())));
        }
    }
}

#[test]
fn a_tenant_that_is_idle_between_its_items_keeps_its_debt() {
    for costly in [tenant(1, 2), tenant(2, 1)] {
        let mut queue = FairQueue::new();
        queue.push(tenant(1, 1), 1);
        let mut costly_count = 0;
        for _ in 0..1_000 {
            if cycle(&mut queue).0 == costly {
                costly_count += 1;
                queue.remove(costly, |_| true);
            } else if queue.size_of(costly) == 0 {
                queue.push(costly, 100);
            }
        }
        assert!((10..=11).contains(&costly_count), "{costly_count}");
    }
}

#[test]
fn a_new_tenant_waits_for_one_item_of_each_credential_at_most() {
    let mut queue = FairQueue::new();
    for subject in 0..300 {
        queue.push(tenant(subject % 3, subject), 1 + subject);
    }
    for credential in 3..50 {
        queue.push(tenant(credential, 0), 1);
        assert!((0..4).any(|_| cycle(&mut queue).0.credential == credential));
        queue.remove(tenant(credential, 0), |_| true);
        cycle(&mut queue);
    }
}

#[test]
fn a_tenant_that_was_absent_or_skipped_has_no_credit() {
    let busy = tenant(1, 0);
    let late = tenant(2, 0);
    for was_skipped in [false, true] {
        let mut queue = FairQueue::new();
        for _ in 0..100 {
            if was_skipped {
                queue.push(late, 10);
                queue.push(busy, 10);
                assert_eq!(queue.pop_where(|tenant, _| tenant == busy), Some((busy, 10)));
            }
            queue.charge(busy, 10);
        }
        queue.push(busy, 10);
        queue.push(late, 10);
        assert_eq!((0..10).filter(|_| cycle(&mut queue).0 == busy).count(), 5);
    }
}

#[test]
fn a_stream_of_new_subjects_starves_no_other_and_leaves_no_state() {
    let mut queue = FairQueue::new();
    let old = tenant(1, u64::MAX);
    queue.push(old, 10);
    let mut old_count = 0;
    for subject in 0..1_000 {
        queue.push(tenant(1, subject), 10);
        while cycle(&mut queue).0 == old {
            old_count += 1;
        }
        queue.remove(tenant(1, subject), |_| true);
        assert!(subjects_count(&queue) < 8);
    }
    assert!(old_count >= 200, "{old_count}");
    for _ in 0..3 {
        _ = cycle(&mut queue);
    }
    assert_eq!(subjects_count(&queue), 1);
}

#[test]
fn the_newest_item_of_the_largest_tenant_for_its_weight_is_shed() {
    let mut queue = FairQueue::new();
    queue.push_sized(Tenant { weight: 400, ..tenant(1, 0) }, 'a', 30);
    for (subject, item, size) in [(0, 'b', 3), (0, 'c', 3), (1, 'd', 5)] {
        queue.push_sized(tenant(2, subject), item, size);
    }
    let shed: String = queue.shed(0).into_iter().map(|(_, item)| item).collect();
    assert_eq!((shed.as_str(), subjects_count(&queue)), ("cdab", 0));
}

#[test]
fn a_corrupt_queue_is_reported() {
    let broken = |corrupt: fn(&mut FairQueue<u8>)| {
        let mut queue = FairQueue::new();
        queue.push(tenant(1, 1), 0);
        corrupt(&mut queue);
        queue.check_invariants().unwrap_err().invariant
    };
    assert_eq!(broken(|queue| queue.len += 1), "items of a fair queue");
    assert_eq!(broken(|queue| queue.credentials.waiting.clear()), "flows of a fair queue");
}

#[test]
fn a_search_passes_a_crowd_of_blocked_subjects_in_a_few_steps() {
    let mut queue = FairQueue::new();
    let mut steps_count = 0;
    for subject in 0..1_000 {
        queue.push(tenant(1, subject), false);
    }
    queue.push(tenant(2, 0), true);
    let found = queue.pop_where(|_, is_ready| {
        steps_count += 1;
        *is_ready
    });
    assert_eq!((found, steps_count), (Some((tenant(2, 0), true)), HEADS_MAX + 1));
}
