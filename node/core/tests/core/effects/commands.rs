//! Random commands, as regular expressions over the language of the scripts. The names of the tenants `a` and
//! `b` collide in every way that the core resolves: by case, by id, by the id `service:ID`, and across the
//! nodes of servers.

use proptest::{
    prelude::*,
    strategy::{Union, ValueTree},
    string::string_regex,
    test_runner::TestRunner,
};
use spine_core::{Command, Ttl, limits::MASS_FAILURE_MIN};

/// Command with its author.
#[derive(Clone, Debug)]
pub(super) struct Step {
    pub(super) author: Author,
    pub(super) line: String,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Author {
    /// Client with the token of this number.
    Token(usize),
    /// The cluster itself, after some time has passed. Its commands aren't checked.
    Cluster { after: Ttl },
}

impl Step {
    pub(super) fn of(token: usize, line: &str) -> Self {
        Self { author: Author::Token(token), line: line.into() }
    }
}

/// Parts of the expressions, by their placeholders. A part may use those after it.
const PARTS: [(&str, &str); 15] = [
    (
        "<catalog op>",
        "(set <node> service=<service> id='<id>'|set <node> <check>|set <node> node-address=h[12]|remove-(instance '<node>/<id>'|check '<node>/<check id>'|node <node>)|read-instance '<node>/<id>'|end-lease <lease>|<key op>)",
    ),
    ("<key op>", "(<plain op>|lock <key> <lease>|lock <key> <lease>|unlock <key> <lease>)"),
    ("<plain op>", "(put <key> value=[12]( lease=<lease>)?|delete <range>|get <range>)"),
    (
        "<register>",
        "<node>( node-address=h[12]||||)( service=<service> id='<id>'| service=<service>|)( existing=(replace|overwrite))?( heartbeat=5s)?",
    ),
    (
        "<check>",
        "'(<check id>@(a|b)|<check id>@(a|b)|c):(ttl:5s|ttl:60s|tcp),status=(passing|passing|critical)(,deregister=5s)?'",
    ),
    ("<check id>", "(c|a|b|b:1|service:a|service:b|service:b:1)"),
    ("<id>", "(a|b|b:1)"),
    ("<service>", "(a|a|b|b|B|a-sidecar-proxy)"),
    ("<node>", "(n1|n1|N1|s1|s1|s2)"),
    ("<range>", "(<key>|prefix=(a/|b/|b))"),
    ("<key>", "(a/1|a/2|b/1|b/2|shared)"),
    ("<lease>", "[123]"),
    ("<number>", "( session=[01] seq=[12]( answered=1)?||)"),
    ("<scope>", "( scope=(servers|servers|host|agent|agent))?"),
    ("<server>", "(s1 id=1|s2 id=2)"),
];

/// Declares the generators: for each command its weight, who sends it, and its expression.
macro_rules! generators {
    ($($command:ident: $weight:literal, $sender:ident, $expression:expr;)*) => {
        fn generators() -> Vec<Generator> {
            vec![$(Generator {
                command: stringify!($command),
                weight: $weight,
                sender: Sender::$sender,
                expression: $expression.into(),
            },)*]
        }

        /// A command that this `match` lacks needs a generator.
        fn variant(command: &Command) -> &'static str {
            match command {
                $(Command::$command { .. } => stringify!($command),)*
            }
        }
    };
}

generators! {
    Put: 10, Client, "put <key> value=[12]( lease=<lease>)?<number>";
    Delete: 3, Client, "delete <range><number>";
    Compact: 1, Client, "compact [2-5]";
    Register: 14, Client, "register <register>( <check>){0,2}";
    Deregister: 5, Client, "deregister <node>( instance='<id>'| check='<check id>'|)<scope>";
    CheckUpdate: 12, Client, "check_update ('<node>/<check id>' (passing|critical)( implicit=5s| by=(s1|s2|n1) since=[0-9]{1,2}|)<scope>|'(n1|s1|s2)/<id>' critical implicit=5s scope=servers)";
    LeaseGrant: 3, Client, "lease_grant <lease> (5s|60s)";
    LeaseRevoke: 4, Client, "lease_revoke <lease>";
    Renew: 2, Client, "renew <lease>";
    Pulse: 3, Cluster, "pulse";
    OpenSession: 2, Both, "open_session";
    MemberUp: 1, Cluster, "member_up <server>";
    CaRootSet: 1, Client, "ca_root_set r[12] value=pem";
    RulesRaise: 1, Client, "rules_raise 99";
    MemberStatus: 2, Cluster, "member_status <server> (alive|failed)";
    CaRootInitial: 1, Cluster, "ca_root_initial r1 value=pem";
    Txn: 10, Client, "txn( \"when version <key> eq 0\")?( \"<key op>\"){1,2}( else \"<key op>\")?<number>";
    LeaseOpen: 4, Client, "lease_open <lease>( ttl=(5s|60s))?( node=<node>( service-check='<check id>')?)?( end=delete)?( delay=5s)?";
    SpelledLeaseOpen: 1, Client, "lease_open <lease> ttl=60s spelled=1m( node=<node>)?";
    MemberRemove: 1, Client, "member_remove <server>";
    CatalogTxn: 10, Client, format!("catalog_txn(( \"<catalog op>\"){{1,3}}|( \"<catalog op>\"){{1,3}}|{})", many_instances());
    QuotaSet: 1, Client, "quota_set 1073741824";
    Registration: 8, Client, concat!(
        "registration (<node> service=<service> id='<id>' 'alias@(a|b)'( alias='<id>'| alias='<id>' alias-node=<node>| alias-node=<node>)",
        "|<node> service=<service> id='<id>' kind=connect-proxy port=1 proxy=(a|b)( sidecar-of='<id>')?",
        "|(n1|n2|n2|s2) node-id=h node-address=(h1|h1|h2) 'lease:ttl:(5s|60s),status=passing' existing=overwrite host-lease=yes agent=new",
        "|<register> <check> (host-lease|on-host)=yes",
        "|(s1|s2) service=(a|b) id='<id>' 'service:(a|b)@(a|b):ttl:60s,status=passing'",
        "|n1 'lease:ttl:5s,status=passing' host-lease=yes",
        "|<node> service=a 'c@a:ttl:5s,deregister=5s' (host-lease|on-host)=yes)");
    PartialRegistration: 5, Client, concat!(
        "partial_registration (<register>( <check>){0,2}",
        "|<node> service=<service> id='<id>'( kind=connect-proxy port=1| 'alias@(a|b)'))");
    InstanceUpdate: 3, Client, "instance_update '<node>/<id>' (passing=[23]|add-tags=t)<scope>( force=yes)?";
    HostTiming: 4, Client, "host_timing (n1|n2) lease=lease timed='(<check id>:0s,){0,3}'( missed='<check id>:60s')?";
    HoldLimitSet: 1, Client, "hold_limit_set (60s|600s)";
    HoldRelease: 1, Client, "hold_release";
    MemberAddresses: 1, Cluster, "member_addresses <server> https=h";
    Governance: 1, Client, "governance (policy x \"write key a\"|token x|remove token (x|t-n3)|revoke x)";
    AuditKeep: 1, Client, "audit_keep 1000 86400s";
    Audit: 1, Cluster, "audit (read (a|b) 1 t0|bound 100000)";
    Secret: 2, Client, "secret (put (a|b) [12] value=x|destroy (a|b) 1|delete (a|b)|data_key k2 sealed=x after=k1)";
    PreparedQuery: 3, Client, "prepared_query ((create|replace) q[12]( name=(a|b))? service=a( ends-with=<lease>)?|remove q[12]|remove_at [0-9]{2} q[12])";
    ConfigEntry: 3, Client, "config_entry (set (service-defaults <service> protocol=http|service-resolver <service>( redirect=(a|b))?|service-intentions (a|b) allow=a|proxy-defaults global)|(remove|remove|discard) service-(defaults|resolver) <service>)";
    EventFire: 1, Client, "event_fire (a|b)";
    AutopilotSet: 1, Client, "autopilot_set replaces-lost=yes";
    KeysRestore: 1, Client, "keys_restore prefix=b/ 'b/1:x'";
    RestoreStep: 1, Client, "restore_step (keys_restore prefix=b/ 'b/1:x'|register <register>( <check>)?)";
    Ca: 1, Client, "ca (leaf-ttl 7200s|retire)";
    Mirror: 1, Client, "mirror (start shared by=<lease> overwrite=yes|copy \"put <key> value=3\" by=<lease>|skip-revision 9 by=<lease>|end)";
    Link: 2, Both, "link (add west( replace=yes)? key=k[12]|remove west|report west( problem=p)?)";
    NestedTxn: 4, Client, "nested_txn( \"<plain op>\"){1,2}";
    Etcd: 2, Client, "etcd (lease <lease> 60s|add 7 'http://h:1'|alarm 1|token 1 60s)";
    Operation: 1, Client, "operation (remove s1|agent_leave s1|transfer|rotate_seal)";
    Identity: 4, Both, concat!(
        "identity (invite i host uses=9|invite j server|revoke_invitation [ij]|revoke host n3|set_ca [12]",
        "|reseal_ca 1 after=y|enroll i host n3|return host n[23]|register server s[12])");
}

struct Generator {
    command: &'static str,
    weight: u32,
    sender: Sender,
    expression: String,
}

/// Sender of a command. No API makes a client's request into one of the cluster's commands.
#[derive(Clone, Copy)]
enum Sender {
    Client,
    Cluster,
    Both,
}

/// Operations that register enough instances of `a` for a mass failure.
fn many_instances() -> String {
    let register = |n| format!(" \"set n1 service=a id=m{n}\" \"set n1 'm{n}@m{n}:ttl:5s,status=passing'\"");
    (0..MASS_FAILURE_MIN).map(register).collect::<Vec<_>>().concat()
}

impl Generator {
    fn lines(&self) -> impl Strategy<Value = String> + use<> {
        let expand = |text: String, (name, part): &(&str, &str)| text.replace(name, part);
        string_regex(&PARTS.iter().fold(self.expression.clone(), expand)).expect("a regular expression")
    }

    fn steps(&self) -> BoxedStrategy<Step> {
        let client =
            prop_oneof![4 => Just(0), 4 => Just(1), 1 => Just(2), 1 => Just(3)].prop_map(Author::Token);
        let cluster = (0..7_000_u64).prop_map(|after| Author::Cluster { after: Ttl(after) });
        let author = match self.sender {
            Sender::Client => client.boxed(),
            Sender::Cluster => cluster.boxed(),
            Sender::Both => prop_oneof![client, cluster].boxed(),
        };
        (author, self.lines()).prop_map(|(author, line)| Step { author, line }).boxed()
    }
}

pub(super) fn step() -> impl Strategy<Value = Step> {
    let weighted = |generator: &Generator| (generator.weight, generator.steps());
    Union::new_weighted(generators().iter().map(weighted).collect())
}

#[test]
fn each_generator_makes_valid_commands_of_its_kind() {
    let mut runner = TestRunner::deterministic();
    for generator in generators() {
        let lines = generator.lines();
        let mut command = || super::parse(&lines.new_tree(&mut runner).expect("a line").current()).command;
        let commands: Vec<_> = (0..20).map(|_| command()).collect();
        assert!(commands.iter().all(|command| variant(command) == generator.command));
        assert!(commands.iter().any(|command| command.check_sent().is_ok()), "{}", generator.command);
    }
}
