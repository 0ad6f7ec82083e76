// Uses the names that the stubs of 0.5.0 have. It must compile with the stubs of each later release.

import spine.v1.*;
import spine.v1.WatchOuterClass.*;

class Released {
  // A new outer class `Event` would make this name ambiguous.
  Event event;

  Class<?>[] outerClasses = {
    AdminOuterClass.class, AuditOuterClass.class, CatalogOuterClass.class, Common.class,
    GovernanceOuterClass.class, HealthOuterClass.class, IdentityOuterClass.class, Kv.class,
    LeaseOuterClass.class, LockOuterClass.class, MembersOuterClass.class, MeshOuterClass.class,
    MirrorOuterClass.class, ObjectsOuterClass.class, OverviewOuterClass.class, ProxiesOuterClass.class,
    Secret.class, Session.class, WatchOuterClass.class,
  };

  Kv.GetResponse get(io.grpc.Channel channel) {
    return KVGrpc.newBlockingStub(channel).get(Kv.GetRequest.getDefaultInstance());
  }

  long omittedKeys(LeaseOuterClass.LeaseGetResponse lease) {
    return lease.getKeysCount5() - lease.getKeys4List().size();
  }
}
