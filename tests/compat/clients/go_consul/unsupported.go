package main

import (
	"context"

	"github.com/hashicorp/consul/api"
)

// Beginnings of the errors for features that a later release may have, and for those that none will have.
const (
	later = "501 (not supported by this Spine release: "
	never = "404 (Invalid URL path: not supported by Spine: "
)

func unsupportedLater(c *api.Client) {
	refused(errorOf(c.Agent().MetricsStream(context.Background())), later)
	refused(errorOf(c.Agent().UpdateDefaultACLToken("a", nil)), "401 (ACL support disabled)")
	refused(errorOf(c.Operator().Usage(nil)), later)
	refused(errorOf(c.Catalog().GatewayServices("gateway", nil)), later)
	refused(errorOf(c.Coordinate().Update(&api.CoordinateEntry{Node: nodeName(c)}, nil)), "401 (Coordinate support disabled)")
}

// unsupportedEnterprise calls the endpoints of Consul Enterprise. The library reports a 404 for one object as nil.
func unsupportedEnterprise(c *api.Client) {
	ctx, operator := context.Background(), c.Operator()
	refused(errorOf(c.Namespaces().Create(&api.Namespace{Name: "a"}, nil)), never)
	refused(errorOf(c.Namespaces().Update(&api.Namespace{Name: "a"}, nil)), never)
	refused(errorOf(c.Namespaces().Delete("a", nil)), never)
	refused(errorOf(c.Namespaces().List(nil)), never)
	that("there is no namespace", result(c.Namespaces().Read("a", nil)) == nil)
	refused(errorOf(c.Partitions().Create(ctx, &api.Partition{Name: "a"}, nil)), never)
	refused(errorOf(c.Partitions().Update(ctx, &api.Partition{Name: "a"}, nil)), never)
	refused(errorOf(c.Partitions().Delete(ctx, "a", nil)), never)
	refused(errorOf(c.Partitions().List(ctx, nil)), never)
	that("there is no partition", result(c.Partitions().Read(ctx, "a", nil)) == nil)
	refused(errorOf(operator.AreaCreate(&api.Area{}, nil)), never)
	refused(errorOf(operator.AreaUpdate("a", &api.Area{}, nil)), never)
	refused(errorOf(operator.AreaGet("a", nil)), never)
	refused(errorOf(operator.AreaList(nil)), never)
	refused(errorOf(operator.AreaDelete("a", nil)), never)
	refused(errorOf(operator.AreaJoin("a", nil, nil)), never)
	refused(errorOf(operator.AreaMembers("a", nil)), never)
	refused(errorOf(operator.AuditHash(&api.AuditHashRequest{}, nil)), never)
	refused(errorOf(operator.LicenseGet(nil)), never)
	refused(errorOf(operator.LicenseGetSigned(nil)), never)
	refused(errorOf(operator.LicensePut("a", nil)), never)
	refused(errorOf(operator.LicenseReset(nil)), never)
	refused(errorOf(operator.SegmentList(nil)), never)
	refused(errorOf(c.Census().Utilization(&api.UtilizationBundleRequest{}, nil)), never)
}

// unsupportedOthers calls the endpoints for gossip, feature gates, cluster peering and Consul's internals.
func unsupportedOthers(c *api.Client) {
	ctx := context.Background()
	refused(c.Operator().KeyringInstall("a", nil), never)
	refused(c.Operator().KeyringUse("a", nil), never)
	refused(c.Operator().KeyringRemove("a", nil), never)
	refused(errorOf(c.Operator().KeyringList(nil)), never)
	refused(errorOf(c.Operator().FeatureGateList(nil)), never)
	refused(errorOf(c.Operator().FeatureGateGet("a", nil)), never)
	refused(errorOf(c.Operator().FeatureGateSet("a", true, 0, nil)), never)
	refused(errorOf(c.Peerings().GenerateToken(ctx, api.PeeringGenerateTokenRequest{PeerName: "a"}, nil)), never)
	refused(errorOf(c.Peerings().Establish(ctx, api.PeeringEstablishRequest{PeerName: "a"}, nil)), never)
	refused(errorOf(c.Peerings().Delete(ctx, "a", nil)), never)
	refused(errorOf(c.Peerings().List(ctx, nil)), never)
	that("there is no peering", result(c.Peerings().Read(ctx, "a", nil)) == nil)
	refused(errorOf(c.ExportedServices(nil)), never)
	refused(errorOf(c.ImportedServices(nil)), never)
	refused(errorOf(c.Internal().AssignServiceVirtualIP(ctx, "a", nil, nil)), never)
	refused(errorOf(c.Debug().Heap()), never)
	refused(errorOf(c.Debug().Goroutine()), never)
	refused(errorOf(c.Debug().Profile(1)), never)
	refused(errorOf(c.Debug().Trace(1)), never)
	refused(errorOf(c.Debug().PProf(ctx, "block", 1)), never)
}

func unsupportedACL(c *api.Client) {
	const removed = "for the legacy ACL system was removed"
	acl := c.ACL()
	refused(errorOf(acl.Create(&api.ACLEntry{}, nil)), removed)
	refused(errorOf(acl.Update(&api.ACLEntry{}, nil)), removed)
	refused(errorOf(acl.Destroy("a", nil)), removed)
	refused(errorOf(acl.Clone("a", nil)), removed)
	refused(errorOf(acl.Info("a", nil)), removed)
	refused(errorOf(acl.List(nil)), removed)
}
