#!/bin/sh
# Deletes the mount DaemonSet and waits for its pods, which need etcd to commit their last changes.
# usage: unmount.sh SERVICE_ACCOUNT_DIRECTORY API_PATH SECONDS
set -eu
account=$1 path=$2 deadline=$(($(date +%s) + $3))
case $KUBERNETES_SERVICE_HOST in
  *:*) host="[$KUBERNETES_SERVICE_HOST]" ;;
  *) host=$KUBERNETES_SERVICE_HOST ;;
esac

while [ "$(date +%s)" -lt "$deadline" ]; do
  # With foreground deletion, the DaemonSet exists until its last pod has ended.
  status=$(printf 'Authorization: Bearer %s\n' "$(cat "$account/token")" |
    curl --silent --show-error --globoff --noproxy '*' --max-time 10 --cacert "$account/ca.crt" --header @- \
      --output /dev/null --write-out '%{http_code}' --request DELETE \
      "https://$host:$KUBERNETES_SERVICE_PORT$path?propagationPolicy=Foreground") || true
  case $status in
    404) echo "all nodes have unmounted" && exit ;;
    200 | 202) ;;
    *) echo "cannot delete $path: HTTP status $status" >&2 ;;
  esac
  sleep 2
done
echo "mount pods remain, so etcd keeps running; if their nodes are off, run helm uninstall --no-hooks" >&2
exit 1
