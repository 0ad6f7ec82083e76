//! A fault that keeps a server away until the others have purged the log that it needs, so that it gets a
//! snapshot under load.
//!
//! A server writes a checkpoint after about 32 MiB of log, and then purges the log up to the previous one. So
//! the second purge removes what the absent server needs. Only the third checkpoint shows that it has run. A
//! leader keeps up to 1 GiB more for a member that lags. To write less than that, the fault makes a follower
//! the leader.

use std::{io, thread, time::Duration};

use spine_testbed::{
    process::{NewOutput, Signal},
    wait,
};

use super::{FaultEffect, Nemesis, all};
use crate::{
    db::READY_WITHIN,
    net::{Node, Partition},
    schedule::{Absence, Action, Target, TransferEnd},
};

/// Lines in the logs of the servers.
const CHECKPOINT: &str = "checkpoint written";
const SENT: &str = "a snapshot is sent";
const RECEIVED: &str = "a snapshot has come and is durable";

/// Time for which a server keeps its log after it has started or sent a snapshot: its `OFFER_TIMEOUT`. Nothing
/// shows from outside when that ends.
const LOG_KEPT_FOR: Duration = Duration::from_secs(30);
/// Time limit for three checkpoints, on a loaded machine, which may log less than 1 MiB a second.
const WRITTEN_WITHIN: Duration = Duration::from_mins(5);
/// Time limit for the leader to begin the transfer. TCP may have backed off during the absence.
const SENT_WITHIN: Duration = Duration::from_secs(15);

impl Nemesis<'_> {
    /// Lets a server miss so much that it needs a snapshot. `killed` is killed when the transfer has begun.
    pub(super) fn outrun(
        &mut self,
        node: Node,
        absence: Absence,
        killed: Option<TransferEnd>,
    ) -> io::Result<FaultEffect> {
        let detail = Action::Snapshot(Target::Node(node), absence, killed).to_string();
        let nodes = self.cluster.nodes();
        // Without a majority of other servers, nothing would be written.
        if nodes.len() < 3 {
            return Ok(FaultEffect { detail, ..FaultEffect::default() });
        }
        let matrix = self.cluster.network().matrix();
        let rules = matrix.save();
        match absence {
            Absence::Killed => drop(self.end(&[node])?),
            Absence::Paused => self.cluster.server(node).process().signal(Signal::STOP)?,
            Absence::Isolated => matrix.cut(Partition::Isolated(node).directions(&nodes)),
        }
        let mut others = self.cluster.endpoints();
        others.nodes.retain(|other| other.name != node.to_string());
        let _writing = self.ballast.write_to(&others);
        let sender = self.make_leader_without_log(node);

        let (outputs, sent) = (self.outputs_from_now(&nodes), format!("{SENT} to=\"{node}\""));
        let is_sent = || outputs.iter().any(|output| output.count(&sent) > 0);
        let own_output = self.cluster.server(node).process().output_from_now();
        let has_come = || own_output.count(RECEIVED) > 0;
        drop(rules);
        self.cluster.server(node).process().signal(Signal::CONT)?;
        self.cluster.start_node(node)?;
        self.inject_second(&[node])?;
        let mut effect = FaultEffect::on(node, detail, None);
        let Some(sender) = sender.filter(|_| wait::until_true(SENT_WITHIN, is_sent)) else {
            return self.bring_back(&[node]).map(|()| effect);
        };
        let mut evidence = vec![Some(format!("a snapshot was sent to {node}"))];
        if let Some(end) = killed {
            let victim = if end == TransferEnd::Sender { sender } else { node };
            let ended = self.end(&[victim])?;
            let when = if has_come() { "after" } else { "during" };
            evidence.push(ended.map(|ended| format!("{ended} {when} the transfer")));
            self.bring_back(&[victim])?;
        }
        if killed == Some(TransferEnd::Sender) {
            // The next leader may have the log, and send no snapshot. A majority may need the receiver.
            effect.nodes.push(sender);
            effect.cut_off = nodes;
        } else {
            let has_come = wait::until_true(READY_WITHIN, has_come);
            evidence.push(has_come.then(|| "it has come and is durable".to_owned()));
        }
        self.bring_back(&[node])?;
        Ok(FaultEffect { evidence: all(evidence), ..effect })
    }

    /// Waits until the followers have purged the log that `absent` needs, and makes one of them the leader.
    fn make_leader_without_log(&self, absent: Node) -> Option<Node> {
        let mut others = self.cluster.nodes();
        others.retain(|node| *node != absent);
        let outputs = self.outputs_from_now(&others);
        thread::sleep(LOG_KEPT_FOR);
        // The checkpoint that purges, and the next one, must come after that time.
        let later_outputs = self.outputs_from_now(&others);
        let have_written = |outputs: &[NewOutput], checkpoints| {
            outputs.iter().all(|output| output.count(CHECKPOINT) >= checkpoints)
        };
        let have_purged = || have_written(&outputs, 3) && have_written(&later_outputs, 2);
        wait::until_true(WRITTEN_WITHIN, have_purged).then_some(())?;
        // Under this load a server may be too slow to say that it leads, or to take over.
        let leader = wait::until(READY_WITHIN, || self.cluster.leader().filter(|leader| *leader != absent))?;
        let heir = others.iter().copied().find(|node| *node != leader)?;
        let name = heir.to_string();
        let leads = wait::until_true(READY_WITHIN, || {
            self.ask(heir, &async |client| client.members.transfer_leadership(Some(&name)).await);
            self.cluster.leader() == Some(heir)
        });
        leads.then_some(heir)
    }

    fn outputs_from_now(&self, nodes: &[Node]) -> Vec<NewOutput> {
        nodes.iter().map(|node| self.cluster.server(*node).process().output_from_now()).collect()
    }
}
