package main

import (
	"fmt"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"
)

// Clients of two users. app may use the keys below app/, and read the key public.
var root, app *v3.Client

func login(user, password string) (*v3.Client, error) {
	settings := config(endpoints)
	settings.Username, settings.Password = user, password
	return v3.New(settings)
}

func authEnable() {
	equal(errorOf(client.Authenticate(ctx, "root", "secret")), rpctypes.ErrAuthNotEnabled)
	before := must(client.AuthStatus(ctx)).AuthRevision
	must(client.UserAdd(ctx, "root", "secret"))
	equal(must(client.AuthStatus(ctx)).AuthRevision, before+1)
	equal(errorOf(client.AuthEnable(ctx)), rpctypes.ErrRootRoleNotExist)
	must(client.UserGrantRole(ctx, "root", "root"))
	must(client.RoleAdd(ctx, "app"))
	must(client.RoleGrantPermission(ctx, "app", "app/", "app0", v3.PermissionType(v3.PermReadWrite)))
	must(client.RoleGrantPermission(ctx, "app", "public", "", v3.PermissionType(v3.PermRead)))
	must(client.UserAdd(ctx, "app", "secret"))
	must(client.UserGrantRole(ctx, "app", "app"))
	must(client.AuthEnable(ctx))
	root, app = must(login("root", "secret")), must(login("app", "secret"))
	equal(must(root.AuthStatus(ctx)).Enabled, true)
	equal(errorOf(login("app", "wrong")), rpctypes.ErrAuthFailed)
	equal(errorOf(client.Get(ctx, "public")), rpctypes.ErrUserEmpty)
}

func permissions() {
	denied := func(_ any, err error) { equal(err, rpctypes.ErrPermissionDenied) }
	foreign := must(root.Grant(ctx, 100)).ID
	revision := must(root.Put(ctx, "public", "1", v3.WithLease(foreign))).Header.Revision
	must(app.Put(ctx, "app/a", "1", v3.WithLease(must(app.Grant(ctx, 100)).ID)))
	equal(pairs(must(app.Get(ctx, "public")).Kvs...), "public=1")
	equal(len(must(app.RoleGet(ctx, "app")).Perm), 2)
	must(app.MemberList(ctx))
	denied(app.Put(ctx, "public", "2"))
	denied(app.Get(ctx, "public", v3.WithPrefix()))
	denied(v3.GetStreamToGetResponse(must(app.GetStream(ctx, "public", v3.WithFromKey()))))
	denied(app.Txn(ctx).If(v3.Compare(v3.Version("other"), "=", 0)).Commit())
	denied(app.Txn(ctx).Else(v3.OpTxn(nil, []v3.Op{v3.OpDelete("public")}, nil)).Commit())
	denied(app.Put(ctx, "app/b", "1", v3.WithLease(foreign)))
	denied(app.Revoke(ctx, foreign))
	denied(app.Compact(ctx, revision))
	denied(app.UserGrantRole(ctx, "app", "root"))
}

func watchPermissions() {
	revision := must(root.Get(ctx, "public")).Header.Revision
	allowed := app.Watch(ctx, "public", v3.WithRev(revision+1))
	for _, wider := range []v3.OpOption{v3.WithFromKey(), v3.WithPrefix()} {
		response := <-app.Watch(ctx, "public", wider)
		equal(fmt.Sprint(response.Err()), rpctypes.ErrGRPCPermissionDenied.Error())
	}
	must(root.Put(ctx, "public", "2"))
	equal(pairs(events(allowed, 1)[0].Kv), "public=2")
}

func tokens() {
	withToken := metadata.AppendToOutgoingContext(ctx, "token", must(client.Authenticate(ctx, "app", "secret")).Token)
	for range endpoints {
		must(client.Get(withToken, "public"))
	}
	must(root.UserChangePassword(ctx, "app", "secret"))
	equal(errorOf(client.Get(withToken, "public")), rpctypes.ErrInvalidAuthToken)
	// The library gets a new token by itself.
	must(app.Get(ctx, "public"))
	must(root.UserRevokeRole(ctx, "app", "app"))
	equal(errorOf(app.Get(ctx, "public")), rpctypes.ErrPermissionDenied)
}

func authDisable() {
	must(root.AuthDisable(ctx))
	equal(pairs(list("app/").Kvs...), "app/a=1")
	// A client that still has a token goes on working.
	must(app.Put(ctx, "public", "3"))
}
