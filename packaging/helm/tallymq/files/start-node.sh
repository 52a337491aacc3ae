#!/bin/sh
# Starts the node of a StatefulSet's pod: as a bootstrap member, or by joining with a token.
# With arguments, runs that command of tallymqd, such as `recover`, with the node's settings.
set -eu
# As process 1, the shell would ignore a stop that comes before it has become tallymqd.
trap 'exit 143' TERM

# A certificate in a Secret would be read-only. The node renews this one by itself.
issue_certificate() {
    ln -sf /etc/tallymq/tls/ca.pem /etc/tallymq/tls/ca-key.pem /run/tallymq/
    set -- --san "${TALLYMQ_ADVERTISE%:*}"
    for host in $(echo "$TALLYMQ_HTTP_HOSTS" | tr , ' '); do
        set -- "$@" --san "$host"
    done
    # Where the same CA may sign clients, a node that is behind knows a new member only by this mark.
    [ -z "${TALLYMQ_CLIENT_CA:-}" ] || [ -z "${CLUSTER:-}" ] || set -- "$@" --node-of "$CLUSTER"
    tallymq certs "$TALLYMQ_NODE" --out /run/tallymq --force "$@" >/dev/null
}
[ ! -d /etc/tallymq/tls ] || issue_certificate

# Joining copied these settings of a peer into the volume. The chart's values decide them, also by leaving them out.
without_inherited_settings() {
    keys='heartbeat_ms|election_ms_min|election_ms_max|balance_interval_ms|entry_bytes_max|operators|check_after_ms'
    keys="$keys|default_queues|client_ca|client_certificate_required|orphan_after_ms|dead_letters_kept_ms"
    keys="$keys|audit_kept_ms|audit_records_max"
    keys="$keys|rocketmq_check_interval_ms|rocketmq_rollback_hold_ms|rocketmq_create_topics"
    [ "${TALLYMQ_INSECURE:-}" != true ] || keys="$keys|server_certificate|server_key|peer_certificate|peer_key|peer_ca"
    sed -E "/^($keys) = /d" "$1"
}

token=/etc/tallymq/join/$TALLYMQ_NODE
config=/etc/tallymq/config/$TALLYMQ_NODE.toml
if [ -f "$TALLYMQ_DATA/node.toml" ]; then
    # The node has joined, which wrote its settings there.
    if [ $# -eq 0 ] && without_inherited_settings "$TALLYMQ_DATA/node.toml" >"$TALLYMQ_DATA.toml"; then
        exec tallymqd --config "$TALLYMQ_DATA.toml"
    fi
    # A command, or a volume too full for the copy.
    exec tallymqd "$@"
elif [ -f "$config" ] && { [ $# -gt 0 ] || [ -f "$TALLYMQ_DATA/node.json" ]; }; then
    exec tallymqd "$@" --config "$config"
elif [ -f "$token" ] && [ $# -eq 0 ]; then
    # The token pins only the cluster's own CA.
    [ ! -d /etc/tallymq/server ] || set -- --tls-ca /etc/tallymq/server/ca.crt
    exec tallymqd "$@" --join "$JOIN_ADDRESSES" --token - <"$token"
elif [ -f "$config" ] && [ "$JOIN_ONLY" = false ]; then
    exec tallymqd --config "$config"
fi
echo "$TALLYMQ_NODE needs a join token: run 'tallymq node add $TALLYMQ_NODE', and put the token into the Secret" \
    "${TALLYMQ_NODE%-*}-join under the key $TALLYMQ_NODE." >&2
exit 2
