// Command client runs Go's github.com/hashicorp/consul/api, unmodified, against Spine:
//
//	client ADDRESS SUITE [ARGUMENT...]
//
// It prints `ok NAME` or `FAIL NAME why` for each check of the suite, and then `unused NAME` for each call of the
// library that has sent no request.
package main

import (
	"fmt"
	"os"
	"strings"

	"github.com/hashicorp/consul/api"
)

type check struct {
	name string
	run  func(c *api.Client)
}

// openChecks run against one server that requires no credentials.
var openChecks = []check{
	{"status", status},
	{"agent/self", agentSelf},
	{"agent/register", agentRegister},
	{"agent/register-again", agentRegisterAgain},
	{"agent/deregister", agentDeregister},
	{"agent/check-ttl", checkTTL},
	{"agent/check-http", checkHTTP},
	{"agent/check-register", checkRegister},
	{"agent/maintenance", maintenance},
	{"agent/health", agentHealth},
	{"agent/deregister-critical", deregisterCritical},
	{"catalog/external-node", externalNode},
	{"catalog/lists", catalogLists},
	{"health/service", healthService},
	{"health/lists", healthLists},
	{"filter", filter},
	{"filter/errors", filterErrors},
	{"kv/put-get", kvPutGet},
	{"kv/cas", kvCAS},
	{"kv/prefix", kvPrefix},
	{"query-meta", queryMeta},
	{"errors", errors},
	{"connect/ca-roots", caRoots},
	{"connect/ca-leaf", caLeaf},
	{"connect/ca-configuration", caConfiguration},
	{"connect/sidecar", sidecar},
	{"connect/intentions", intentions},
	{"connect/intentions-by-id", intentionsByID},
	{"blocking/kv", blockingKV},
	{"blocking/kv-prefix", blockingKVPrefix},
	{"blocking/catalog-service", blockingCatalogService},
	{"blocking/health-service", blockingHealthService},
	{"blocking/service-hash", blockingServiceHash},
	{"watch/plan", watchPlan},
	{"session", sessions},
	{"kv/acquire-release", acquireRelease},
	{"lock/handed-on", lockHandedOn},
	{"lock/lost", lockLost},
	{"semaphore", semaphore},
	{"semaphore/lost", semaphoreLost},
	{"txn", txn},
	{"query", preparedQuery},
	{"query/template", queryTemplate},
	{"query/session", querySession},
	{"config", configEntries},
	{"config/discovery-chain", discoveryChain},
	{"config/needed", neededEntries},
	{"event", userEvents},
	{"operator/raft", operatorRaft},
	{"operator/autopilot", operatorAutopilot},
	{"agent/host", agentHost},
	{"agent/monitor", agentMonitor},
	{"agent/control", agentControl},
	{"coordinate", coordinate},
	{"near", near},
	{"durations", durations},
	{"default-namespace", defaultNamespace},
	{"cached", cached},
	{"raw", rawRequests},
	{"blocking/index-ahead", blockingIndexAhead},
	{"kv/advisory-lock", advisoryLock},
	{"txn/keys", txnKeys},
	{"txn/catalog", txnCatalog},
	{"catalog/node-fields", nodeFields},
	{"health/check-fields", checkFields},
	{"health/options", healthOptions},
	{"agent/version", agentVersion},
	{"agent/metrics", agentMetrics},
	{"agent/options", agentOptions},
	{"agent/check-grpc", checkGRPC},
	{"agent/check-alias", checkAlias},
	{"config/router", routerEntry},
	{"config/global", globalEntries},
	{"unsupported/later", unsupportedLater},
	{"unsupported/enterprise", unsupportedEnterprise},
	{"unsupported/others", unsupportedOthers},
	{"snapshot", snapshot},
}

// aclChecks run against a server in the mode `all`, in this order: the first one gives the client its token.
var aclChecks = []check{
	{"acl/bootstrap", aclBootstrap},
	{"acl/policy", aclPolicy},
	{"acl/token", aclToken},
	{"acl/token-changes", aclTokenChanges},
	{"acl/role", aclRole},
	{"acl/identity", aclIdentity},
	{"acl/errors", aclErrors},
	{"acl/templates", aclTemplates},
	{"acl/server-tokens", aclServerTokens},
	{"acl/login", aclLogin},
	{"acl/login-rules", aclLoginRules},
	{"acl/oidc", aclOIDC},
	{"acl/filtered", aclFiltered},
	{"acl/query-token", aclQueryToken},
	{"acl/expiry", aclExpiry},
	{"acl/anonymous", aclAnonymous},
	{"acl/unsupported", unsupportedACL},
}

// clusterChecks run against four servers, in this order: they stop one after another. Each further argument names a
// server, as PID@ADDRESS.
var clusterChecks = []check{
	{"cluster/leave", leave},
	{"cluster/transfer-leader", transferLeader},
	{"cluster/default-reads", defaultReads},
	{"cluster/same-id", sameID},
	{"cluster/lost-server", lostServer},
	{"cluster/no-twin", noTwin},
	{"cluster/remove-peer", removePeer},
	{"cluster/no-leader", noLeader},
	{"cluster/shutdown", shutdown},
}

// listenerChecks take two further arguments: the address for HTTPS, and a directory with certificates and the socket.
var listenerChecks = []check{
	{"https", overHTTPS},
	{"unix-socket", overUnixSocket},
}

// hostChecks run against the agent of a host in a cluster of the mode `all`. The further argument is a management token.
var hostChecks = []check{
	{"host/tokens", hostTokens},
}

var suites = map[string][]check{
	"open": openChecks, "acl": aclChecks, "cluster": clusterChecks, "listeners": listenerChecks, "host": hostChecks,
}

var (
	// address is that of the server under test.
	address = os.Args[1]
	// arguments follow the name of the suite.
	arguments = os.Args[3:]
)

func main() {
	client := connect(&api.Config{Address: address})
	failed := 0
	for _, check := range suites[os.Args[2]] {
		if why := outcome(check.run, client); why != "" {
			failed++
			fmt.Printf("FAIL %s %s\n", check.name, strings.ReplaceAll(why, "\n", " "))
		} else {
			fmt.Printf("ok %s\n", check.name)
		}
	}
	for _, name := range unusedCalls(client) {
		fmt.Println("unused", name)
	}
	if failed > 0 {
		os.Exit(1)
	}
}

// outcome is empty, or why the check failed.
func outcome(run func(*api.Client), client *api.Client) (why string) {
	defer func() {
		if reason := recover(); reason != nil {
			why = fmt.Sprint(reason)
		}
	}()
	run(client)
	return ""
}
