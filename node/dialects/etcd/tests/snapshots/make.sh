#!/bin/sh
# Makes a snapshot file of this folder: make.sh PATH-OF-ETCD 3.7
# It needs etcdctl and curl. snapshot_files.rs knows what is written here.
set -eu
host=${HOST:-127.0.0.1}
url=http://$host:23790
peer=http://$host:23800
place=$(mktemp -d)
"$1" --data-dir "$place/data" --bcrypt-cost 4 --listen-client-urls "$url" --advertise-client-urls "$url" \
    --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" --initial-cluster "default=$peer" 2>"$place/log" &
trap 'kill $!; wait; rm -r "$place"' EXIT
ctl() { etcdctl --endpoints "$url" --dial-timeout 60s --command-timeout 60s "$@" >/dev/null; }
post() { curl --silent --fail --noproxy '*' "$url/v3/$1" -d "$2" >/dev/null; }
until curl --silent --noproxy '*' "$url/version" | grep -q '"etcdcluster":"3'; do sleep 1; done

post lease/grant '{"ID": 7, "TTL": 600}'
post lease/grant '{"ID": -2, "TTL": 9000000000}'
ctl put app/a 1                                       # revision 2
ctl put app/gone 1                                    # 3
ctl put app/a 2                                       # 4
ctl del app/gone                                      # 5
ctl put app/a 3                                       # 6
ctl put app/leased 1 --lease 7                        # 7
ctl put app/large "$(printf '%010000d' 0)"            # 8: overflow pages
post kv/put '{"key": "AP8K"}'                         # 9: bytes 0, 255 and 10, without a value
{ echo; seq -f "put many/%03g $(printf '%050d' 0)" 100; echo; echo; } | ctl txn # 10: a branch page
ctl del many/05 --prefix                              # 11
ctl put app/gone again                                # 12
ctl compaction 5 --physical

ctl role add app
ctl role grant-permission app readwrite app/ --prefix
ctl role grant-permission app read many/001
ctl role grant-permission app write x --from-key
ctl user add app:secret
ctl user grant-role app app
ctl user add certified --no-password
ctl user add root:secret
ctl auth enable
ctl --user root:secret snapshot save "$place/saved" 2>/dev/null
gzip -9 --no-name <"$place/saved" >"$(dirname "$0")/$2.db.gz"
