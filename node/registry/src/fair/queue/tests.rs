//! The queue beside a naive model, and the shares that its clients get.

use proptest::{collection::vec, prelude::*};

use super::*;

const CLIENTS: u8 = 4;

#[derive(Clone, Debug)]
enum Step {
    Push(u8, Cost),
    Pop,
    Charge(u8, u64),
    /// Removes the items whose number is a multiple of this.
    Extract(usize),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (0..CLIENTS, 1..50_u64, 1..30_u64).prop_map(|(client, work, size)| Step::Push(client, Cost { work, size })),
        3 => Just(Step::Pop),
        1 => (0..CLIENTS, 0..100_u64).prop_map(|(client, work)| Step::Charge(client, work)),
        1 => (2..6_usize).prop_map(Step::Extract),
    ]
}

#[derive(Clone, Copy, Debug)]
struct Row {
    number: usize,
    client: u8,
    cost: Cost,
}

/// One list in the order of arrival. Each client saves up for its first item, and all save at the same rate.
#[derive(Default)]
struct Model {
    rows: Vec<Row>,
    saved: [i128; CLIENTS as usize],
}

impl Model {
    fn of(&self, client: u8) -> impl DoubleEndedIterator<Item = Row> {
        self.rows.iter().copied().filter(move |row| row.client == client)
    }

    fn backlog(&self, client: u8) -> u64 {
        self.of(client).map(|row| row.cost.size).sum()
    }

    fn missing(&self, row: Row) -> i128 {
        i128::from(row.cost.work) - self.saved[usize::from(row.client)]
    }

    fn remove(&mut self, row: Row) -> usize {
        self.rows.retain(|other| other.number != row.number);
        row.number
    }

    fn push(&mut self, row: Row, capacity: u64) -> Vec<usize> {
        if self.backlog(row.client) == 0 {
            self.saved[usize::from(row.client)] = 0;
        }
        self.rows.push(row);
        let mut refused = Vec::new();
        while self.rows.len() > 1 && self.rows.iter().map(|row| row.cost.size).sum::<u64>() > capacity {
            let newest = (0..CLIENTS).filter_map(|client| self.of(client).next_back());
            let loser = newest.max_by_key(|row| (self.backlog(row.client), row.number)).unwrap();
            refused.push(self.remove(loser));
        }
        refused
    }

    fn pop(&mut self) -> Option<usize> {
        let firsts = (0..CLIENTS).filter_map(|client| self.of(client).next());
        let next = firsts.min_by_key(|row| (self.missing(*row), row.number))?;
        let missing = self.missing(next);
        self.saved = self.saved.map(|saved| saved + missing);
        self.saved[usize::from(next.client)] = 0;
        Some(self.remove(next))
    }

    fn extract(&mut self, divisor: usize) -> Vec<usize> {
        let removed = self.rows.extract_if(.., |row| row.number.is_multiple_of(divisor));
        let removed = removed.map(|row| row.number).collect();
        for client in 0..CLIENTS {
            let price = self.of(client).next().map_or(0, |row| i128::from(row.cost.work));
            let saved = &mut self.saved[usize::from(client)];
            *saved = price.min(*saved);
        }
        removed
    }
}

proptest! {
    #[test]
    fn the_queue_does_what_a_naive_model_does(capacity in 1..300_u64, steps in vec(step(), 0..120)) {
        let (mut queue, mut model) = (FairQueue::new(capacity), Model::default());
        for (number, step) in steps.into_iter().enumerate() {
            match step {
                Step::Push(client, cost) => {
                    let refused = model.push(Row { number, client, cost }, capacity);
                    prop_assert_eq!(queue.push(&client, cost, number), refused);
                }
                Step::Pop => {
                    let next = model.pop();
                    prop_assert_eq!(queue.peek().copied(), next);
                    prop_assert_eq!(queue.pop(), next);
                }
                Step::Charge(client, work) => {
                    queue.charge(&client, work);
                    model.saved[usize::from(client)] -= i128::from(work);
                }
                Step::Extract(divisor) => {
                    let mut removed = queue.extract(|number| number.is_multiple_of(divisor));
                    removed.sort_unstable();
                    prop_assert_eq!(removed, model.extract(divisor));
                }
            }
            let backlogs: Vec<_> = (0..CLIENTS).map(|client| model.backlog(client)).collect();
            prop_assert_eq!(&(0..CLIENTS).map(|client| queue.backlog(&client)).collect::<Vec<_>>(), &backlogs);
            prop_assert_eq!((queue.len(), queue.size()), (model.rows.len(), backlogs.iter().sum::<u64>()));
            prop_assert_eq!(queue.backlogs.len(), backlogs.iter().filter(|size| **size > 0).count());
        }
    }

    #[test]
    fn two_waiting_clients_get_the_same_work(works in [vec(1..1_000_u64, 1..60), vec(1..20_u64, 1..600)]) {
        let mut queue = FairQueue::new(u64::MAX);
        for (client, works) in works.iter().enumerate() {
            for work in works {
                let refused = queue.push(&client, Cost { work: *work, size: 1 }, (client, *work));
                prop_assert_eq!(refused, []);
            }
        }
        let mut had = [0_u64; 2];
        while queue.backlog(&0) > 0 && queue.backlog(&1) > 0 {
            let (client, work) = queue.pop().unwrap();
            had[client] += work;
            prop_assert!(had[0].abs_diff(had[1]) <= 1_000, "{had:?}");
        }
    }
}

#[test]
fn a_client_that_is_alone_fills_the_queue_and_makes_room_for_a_newcomer() {
    let mut queue = FairQueue::new(100);
    let bulk = Cost { work: 10, size: 10 };
    let refused: Vec<_> = (0..12).flat_map(|number| queue.push(&"flood", bulk, number)).collect();
    assert_eq!(refused, [10, 11]);
    assert_eq!(queue.push(&"other", Cost { work: 1, size: 1 }, 99), [9]);
    assert_eq!(queue.largest(), Some((&"flood", 90)));
    assert_eq!([queue.pop(), queue.pop()], [Some(99), Some(0)]);
}

#[test]
fn clients_that_come_and_go_do_not_starve_a_costly_item() {
    let mut queue = FairQueue::new(100);
    assert!(queue.push(&0, Cost { work: 50, size: 1 }, 0).is_empty());
    let turn = (1..100).find(|client| {
        assert!(queue.push(client, Cost { work: 0, size: 0 }, *client).is_empty());
        queue.pop() == Some(0)
    });
    assert_eq!(turn, Some(50));
}
