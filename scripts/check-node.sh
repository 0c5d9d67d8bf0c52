#!/usr/bin/env bash
# Checks that dnsguard works on one node of any cluster. This must work with macOS's bash 3.2.
set -euo pipefail

usage() {
	cat <<'X'
usage: scripts/check-node.sh [OPTION...] NODE

Checks that dnsguard works on a node of the current kubectl context, in about two minutes.
It compares a pod that dnsguard serves with one that opts out, and ends with a report.

It creates one namespace, changes nothing outside it, and removes it again.

  --image IMAGE          a BusyBox image (default busybox:1.37.0-glibc)
  --external-name NAME   a name outside the cluster (default example.com)
  --namespace NAMESPACE  where dnsguard is installed (default kube-system)
  --lease SECONDS        dnsguard's intercept.access.lease (default 30)

Exit status: 0 if no check failed, 1 if one did, and 2 if the checks could not run.
X
}

project=https://github.com/dnsguard/dnsguard
image=busybox:1.37.0-glibc
external_name=example.com
dnsguard_namespace=kube-system
lease=30
node=

# These bounds are in seconds. Each loop sleeps for a second, so they also limit the number of queries.
pod_lifetime=1200
settle_timeout=60  # each CoreDNS pod may cache an old answer for 30 s, and dnsguard then for as long
change_timeout=8   # for CoreDNS to follow a change; on EKS, it caches a Service for 5 s
answer_lifetime=25 # with a TTL of 5 s or more, dnsguard keeps an answer for 30 s if it misses a change
cache_timeout=40   # before Linux 6.6, a new pod is not cached for up to 10 s; top counts the last 60 s
policy_timeout=30  # for the policy engine to act
cilium_delay=5     # see docs/guide/ebpf-dataplanes.md
margin=5           # for kubectl, and for queries that time out

# A name is looked up this many times at once. kube-proxy chooses a CoreDNS pod for each, so the results show
# whether queries are lost, and whether those pods agree.
lookups=10

fail() {
	echo "check-node: $*" >&2
	exit 2
}

parse_arguments() {
	while [ $# -gt 0 ]; do
		case $1 in
		-h | --help)
			usage
			exit
			;;
		--image) image=${2:-} ;;
		--external-name) external_name=${2:-} ;;
		--namespace) dnsguard_namespace=${2:-} ;;
		--lease) lease=${2:-} ;;
		-*) fail "unknown option $1: see --help" ;;
		*)
			[ -z "$node" ] || fail "got the nodes $node and $1: name only one"
			node=$1
			shift
			continue
			;;
		esac
		[[ ${2:-} =~ ^[[:alnum:]][[:alnum:]._:/@-]*$ ]] || fail "$1 needs a valid value: see --help"
		shift 2
	done
	[[ $lease =~ ^[1-9][0-9]*$ ]] || fail "--lease needs a number of seconds"
	external_name=${external_name%.}. # so that the search list does not apply
	[ -n "$node" ] || fail "name the node to check: see 'kubectl get nodes' and --help"
}

# All commands name the context, so that switching it in another terminal cannot redirect them.
# In bash 3.2, "command kubectl" would trigger set -e even in a condition.
kubectl() { env kubectl --context "$context" --namespace "$namespace" "$@"; }

# The flags come last because kubectl accepts none before a plugin's name.
dnsguard() {
	env kubectl dnsguard "$@" --node "$node" -o json --context "$context" --namespace "$dnsguard_namespace"
}

# json_strings KEY prints the string values of a key in the indented JSON on standard input.
json_strings() { sed -n 's/^ *"'"$1"'": "\(.*\)",\{0,1\}$/\1/p'; }

# await SECONDS COMMAND... repeats a command until it succeeds. The last attempt starts after the deadline.
await() {
	local deadline=$((SECONDS + $1)) expired
	shift
	while true; do
		expired=$((SECONDS > deadline))
		"$@" && return
		[ "$expired" -eq 0 ] || return 1
		sleep 1
	done
}

check_tools() {
	type -P kubectl >/dev/null || fail "kubectl is not installed: see https://kubernetes.io/docs/tasks/tools/"
	type -P kubectl-dnsguard >/dev/null ||
		fail "kubectl-dnsguard is not on your PATH: see docs/start/install.md#build-the-image"
}

# can_i [--subresource=NAME] VERB RESOURCE
can_i() {
	local answer
	answer=$(kubectl auth can-i "$@" 2>/dev/null) || true
	[ "$answer" = yes ] || fail "'kubectl auth can-i $*' is not yes in a new namespace: run this as a cluster administrator"
}

check_permissions() {
	local resource
	for resource in namespaces services networkpolicies.networking.k8s.io; do
		can_i create "$resource"
		can_i delete "$resource"
	done
	can_i create pods
	can_i --subresource=exec create pods
	! $has_cilium || can_i create ciliumnetworkpolicies.cilium.io
}

# read_status sets status and findings. If dnsguard does not respond, it fails and keeps the previous status.
read_status() {
	local current rc=0
	current=$(dnsguard status) || rc=$?
	# 1 means that the node has a problem, which the report includes.
	if [ $rc -gt 1 ] || [ -z "$current" ]; then
		findings="unknown, because dnsguard no longer responds"
		return 1
	fi
	status=$current
	# This script's own lookups of absent names can cause no-such-service.
	findings=$(json_strings code <<<"$status" | sed '/^no-such-service$/d' | sort -u | paste -sd ' ' -)
	findings=${findings:-fine}
}

inspect_node() {
	local info='{.status.nodeInfo.'
	node_info=$(kubectl get node "$node" -o "jsonpath=Kubernetes: ${info}kubeletVersion}
OS image: ${info}osImage}
kernel: ${info}kernelVersion}
architecture: ${info}architecture}
runtime: ${info}containerRuntimeVersion}") || fail "cannot read the node $node: see the error above"

	read_status || fail "cannot query dnsguard on $node: see the error above, and 'kubectl dnsguard status --all'"
	case $(json_strings state <<<"$status") in
	observing) fail "dnsguard only observes on $node: turn its cache on first (docs/start/install.md#staged-rollout)" ;;
	none) fail "intercept.mode is none on $node: this script needs a node on which dnsguard intercepts queries" ;;
	esac
	cluster_domain=$(json_strings clusterDomain <<<"$status")

	# With watchPods: false, dnsguard ignores annotations, and so serves the control too.
	can_opt_out=true
	[[ $status != *'"text": "not watched'* ]] || can_opt_out=false

	# Discovery needs no permission, unlike reading the CRD.
	has_cilium=false
	[[ $(kubectl get --raw /apis/cilium.io/v2 2>/dev/null) != *'"ciliumnetworkpolicies"'* ]] || has_cilium=true
}

# remove_namespace ignores further signals, and must work after the terminal has gone.
remove_namespace() {
	trap '' HUP INT PIPE TERM
	local remove=(kubectl --context "$context" delete namespace "$namespace")
	env "${remove[@]}" --ignore-not-found --wait=false --request-timeout=30s >/dev/null ||
		fail "the namespace was not removed: run '${remove[*]}'"
}

# create DESCRIPTION creates the object on standard input.
create() { kubectl create -f - >/dev/null || fail "cannot create $1: see the error above"; }

# create_pod NAME APP ANNOTATIONS
create_pod() {
	create "the pod $1" <<X
apiVersion: v1
kind: Pod
metadata: {name: $1, labels: {app: $2}, annotations: {$3}}
spec:
  nodeName: "$node"
  tolerations: [{operator: Exists}]
  automountServiceAccountToken: false
  restartPolicy: Never
  activeDeadlineSeconds: $pod_lifetime
  terminationGracePeriodSeconds: 1
  securityContext: {runAsNonRoot: true, runAsUser: 65534, seccompProfile: {type: RuntimeDefault}}
  containers:
    - name: client
      image: "$image"
      command: [sh, -c, "sleep $pod_lifetime"]
      resources: {requests: {cpu: 1m, memory: 8Mi}, limits: {memory: 64Mi}}
      securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
X
}

# create_service NAME CLUSTER_IP
create_service() {
	create "the Service $1" <<X
apiVersion: v1
kind: Service
metadata: {name: $1}
spec: {clusterIP: "$2", selector: {app: check}, ports: [{port: 80}]}
X
}

has_service_account() { kubectl get serviceaccount default >/dev/null 2>&1; }

set_up() {
	local opt_out='dnsguard.io/intercept: "false"'
	# With a trap, bash waits for a running kubectl before it exits and removes the namespace.
	trap 'exit 2' HUP INT PIPE TERM
	trap remove_namespace EXIT
	create "the namespace" <<X
apiVersion: v1
kind: Namespace
metadata: {name: $namespace, labels: {pod-security.kubernetes.io/enforce: restricted}}
X
	await 30 has_service_account || fail "the namespace got no ServiceAccount, without which pods are rejected"
	create_pod served check ''
	create_pod control check "$opt_out"
	# No policy applies to these two. One keeps a name cached, and the other shows whether CoreDNS answers.
	create_pod neighbour neighbour ''
	create_pod witness neighbour "$opt_out"
	create_service stable ''
	create_service headless None
	create_service deleted ''
	if ! kubectl wait pod --all --for=condition=Ready --timeout=3m >/dev/null; then
		kubectl get events --field-selector type=Warning >&2 || true
		fail "the pods did not start: see the events above, and --image if the node cannot pull $image"
	fi
	pod_addresses=$(kubectl get pods -o 'jsonpath={range .items[*]}{.metadata.name} {.status.podIPs[*].ip} {end}') ||
		fail "cannot read the pods: see the error above"
	stable=$(service_name stable)
	await $settle_timeout gets control "$stable" addresses ||
		fail "the pod that opts out got $kind for a Service, so there is no control: check CoreDNS and your policies"
}

service_name() { echo "$1.$namespace.svc.$cluster_domain."; }

# in_pod POD SCRIPT sets output. A failure of kubectl must not look like a denied query.
in_pod() {
	output=$(kubectl exec "$1" -c client -- sh -c "{ $2; } 2>&1; true" </dev/null) ||
		fail "cannot run a command in the pod $1: see the error above"
}

# summarize turns the output of each lookup, which is one line, into its addresses, its rcode, NODATA, "lost" or
# "unknown". The addresses before the first name are the server's.
summarize() {
	awk '
		/ Name: / {
			named = n = 0
			for (i = 1; i < NF; i++) {
				if ($i == "Name:") named = 1
				if (!named || $i != "Address:") continue
				for (j = ++n; j > 1 && sorted[j - 1] > $(i + 1); j--) sorted[j] = sorted[j - 1]
				sorted[j] = $(i + 1)
			}
			printf "addresses"
			for (j = 1; j <= n; j++) printf " %s", sorted[j]
			print ""
			next
		}
		/: SERVFAIL/ { print "SERVFAIL"; next }
		/: REFUSED/ { print "REFUSED"; next }
		/: NXDOMAIN/ { print "NXDOMAIN"; next }
		/timed out|onnection refused|unreachable|No route|not permitted/ { print "lost"; next }
		/^Server:/ { print "NODATA"; next }
		{ print "unknown" }'
}

# look_up POD NAME sets lost to the number of lookups without a response, and answer to what the others got. It
# sets kind to "addresses", the rcode, NODATA, "no response" or "different answers".
look_up() {
	local all
	in_pod "$1" "set -f; for i in \$(seq $lookups); do echo \$(nslookup -timeout=2 $2 2>&1) & done; wait"
	all=$(summarize <<<"$output")
	[[ $all != *unknown* ]] || fail "nslookup in $image printed this, so choose another image with --image: $output"
	# The addresses of an external name can vary, so they are not compared.
	[ "$2" != "$external_name" ] || all=$(awk '{ print $1 }' <<<"$all")

	lost=$(awk '/^lost$/ { n++ } END { print n + 0 }' <<<"$all")
	answer=$(sed '/^lost$/d' <<<"$all" | sort -u | paste -sd , -)
	case $answer in
	"") kind="no response" ;;
	*,*) kind="different answers" ;;
	*) kind=${answer%% *} ;;
	esac
}

# gets POD NAME KIND succeeds if all responses are the same, and of that kind.
gets() {
	look_up "$1" "$2"
	[ "$kind" = "$3" ]
}

# always_gets POD NAME KIND also requires that no lookup is lost.
always_gets() { gets "$@" && [ "$lost" -eq 0 ]; }

results=
failed=false
policy_violated=false
not_cached= # why the remaining checks would prove nothing

# record RESULT CHECK [REASON] adds a line to the report, so REASON must not identify the cluster.
record() {
	local line
	[ "$1" != FAILED ] || failed=true
	line=$(printf '%-8s %s' "$1" "$2${3:+: $3}")
	echo "$line"
	results+=$line$'\n'
}

# count_hits POD sets hits and misses to the pod's queries of the last minute that did and did not come from the
# cache, and control_hits to the control's hits. It sets named to 1 if dnsguard knows the pod's name, and otherwise
# to 0: top then shows the pod under its addresses.
count_hits() {
	local rows
	rows=$(dnsguard top) || return
	read -r hits misses control_hits named < <(awk -F '"' -v ours="$namespace" -v pods="$pod_addresses" -v wanted="$1" '
		BEGIN {
			n = split(pods, words, " ")
			for (i = 1; i <= n; i++) if (words[i] ~ /[.:]/) owner[words[i]] = name; else name = words[i]
		}
		$2 == "namespace" { is_ours = ($4 == ours) }
		$2 == "workload" && is_ours { pod = $4; named[pod] = 1 }
		$2 == "workload" && !is_ours { pod = owner[$4] }
		$2 == "queries" { queries[pod] += substr($3, 2) }
		$2 == "cacheHits" || $2 == "staleAnswers" { hits[pod] += substr($3, 2) }
		END { print hits[wanted] + 0, queries[wanted] - hits[wanted], hits["control"] + 0, named[wanted] + 0 }' <<<"$rows")
}

# is_cached POD succeeds if dnsguard answers the pod now, but not the control. Otherwise it sets problem. It looks
# for new misses rather than new hits, because the counts also fall as old queries leave top's minute.
is_cached() {
	problem="dnsguard does not respond"
	look_up "$1" "$stable" # fills the cache
	count_hits "$1" || return
	local misses_before=$misses control_before=$control_hits
	look_up "$1" "$stable"
	look_up control "$stable"
	count_hits "$1" || return

	# Without the API server, dnsguard keeps the name for only 2 s, so even a cached pod can have new misses.
	if [ "$hits" -eq 0 ]; then
		problem="the pod is not cached"
	elif $can_opt_out && [ "$named" -eq 0 ]; then
		problem="dnsguard has not learned of the new pods from the API server, so it serves the control too"
	elif [ $((misses - misses_before)) -ge $((lookups / 2)) ]; then
		problem="the pod is not cached"
	elif $can_opt_out && [ "$control_hits" -gt "$control_before" ]; then
		problem="the pod that opts out is cached too"
	else
		return 0
	fi
	return 1
}

# require_cache CHECK SECONDS POD waits for is_cached. If that fails, so does CHECK, and all later ones are skipped.
require_cache() {
	[ -z "$not_cached" ] || return
	await "$2" is_cached "$3" && return
	record FAILED "$1" "$problem"
	not_cached=$problem
	return 1
}

# can_run CHECK records a check as skipped, and fails, if dnsguard would have no part in it.
can_run() {
	[ -n "$not_cached" ] || return 0
	record skipped "$1" "$not_cached"
	return 1
}

# conclude POD RESULT CHECK [REASON] records a result if dnsguard is still serving the pod. dnsguard fails open, so
# a pod gets the right answers even after the daemon has stopped.
conclude() {
	require_cache "the cache keeps serving" $margin "$1" || true
	can_run "$3" || return 0
	shift
	record "$@"
}

check_cache() {
	local check="repeated queries come from the cache"
	! require_cache "$check" $cache_timeout served || record passed "$check"
}

# can_compare CHECK is can_run for a check that needs a control that dnsguard does not serve.
can_compare() {
	can_run "$1" || return
	$can_opt_out && return
	record skipped "$1" "with watchPods: false, the control is served too"
	return 1
}

# agrees NAME KIND succeeds if both pods get the same answer of that kind. It sets control_answer, and sets
# control_problem if that answer is no evidence against the served pod.
agrees() {
	control_problem=
	if ! gets control "$1" "$2"; then
		control_problem="the control got $kind"
		return 1
	fi
	[ "$lost" -eq 0 ] || control_problem="CoreDNS loses queries"
	control_answer=$answer
	look_up served "$1" # fills the cache
	look_up served "$1"
	[ "$answer" = "$control_answer" ]
}

# differs NAME KIND succeeds if the control always gets one answer of that kind, and the served pod does not.
differs() { ! agrees "$@" && [ -z "$control_problem" ]; }

# record_difference CHECK NAME KIND REASON is for pods that have not agreed in time.
record_difference() {
	if differs "$2" "$3" && differs "$2" "$3"; then
		echo "for $2, the control got $control_answer, and the served pod ${answer:-no response}"
		conclude served FAILED "$1" "$4"
	else
		record skipped "$1" "${control_problem:-the answers were not steady}"
	fi
}

# compare CHECK NAME KIND SECONDS waits for both pods to get the same answer of that kind.
compare() {
	can_compare "$1" || return 0
	if await "$4" agrees "$2" "$3"; then
		conclude served passed "$1"
	else
		record_difference "$1" "$2" "$3" "the answer differs from the control's"
	fi
}

# follow_change CHECK SERVICE OLD_KIND NEW_KIND COMMAND... caches the Service's answer, and changes it with the
# command. dnsguard must then replace the answer before it expires. That shows only if CoreDNS is prompt.
follow_change() {
	local check=$1 name old=$3 new=$4 began=$SECONDS
	name=$(service_name "$2")
	shift 4
	can_compare "$check" || return 0
	look_up served "$name" # before the control, or CoreDNS's cache would shorten the TTL
	if ! agrees "$name" "$old"; then
		record skipped "$check" "${control_problem:-the answers differed even before}"
		return
	fi

	"$@"
	if ! await $change_timeout always_gets control "$name" "$new"; then
		record skipped "$check" "CoreDNS keeps the old answer too, or loses queries"
	elif ! await $margin agrees "$name" "$new"; then
		record_difference "$check" "$name" "$new" "the pod does not get the new answer, unlike the control"
	elif [ $((SECONDS - began)) -gt $answer_lifetime ]; then
		record skipped "$check" "it took so long that the old answer may have expired"
	else
		conclude served passed "$check"
	fi
}

# delete RESOURCE NAME
delete() { kubectl delete "$1" "$2" >/dev/null || fail "cannot delete the $1 $2: see the error above"; }

check_answers() {
	compare "a Service" "$stable" addresses $settle_timeout
	compare "a Service through the search list" stable addresses $settle_timeout
	compare "a headless Service" "$(service_name headless)" addresses $settle_timeout
	compare "an absent name" "$(service_name absent)" NXDOMAIN $settle_timeout
	follow_change "a new Service" created NXDOMAIN addresses create_service created ''
	follow_change "a deleted Service" deleted addresses NXDOMAIN delete service deleted
	compare "an external name" "$external_name" addresses $((2 * margin))
}

# is_denied POD tells a denial from lost queries: the pod gets no response at all, and the witness loses none.
is_denied() { gets "$1" "$stable" "no response" && always_gets witness "$stable" addresses; }

# coredns_is_prompt succeeds if the witness loses no lookup, and one takes less than 0.4 s. While CoreDNS is down,
# or takes over 0.5 s, dnsguard cannot notice a new policy: see "Exceptions in an outage" in SECURITY.md.
coredns_is_prompt() {
	always_gets witness "$stable" addresses || return
	in_pod witness "cat /proc/uptime; nslookup -timeout=2 $stable >/dev/null; cat /proc/uptime"
	awk 'NR == 1 { began = $1 } { ended = $1 } END { exit !(ended - began < 0.4) }' <<<"$output"
}

# while_cached COMMAND... first refreshes the Service's name. A pod that wrongly got only cache hits would otherwise
# seem denied once the name has expired.
while_cached() {
	look_up neighbour "$stable"
	look_up neighbour "$stable" # the first hit copies the answer to the kernel
	"$@"
}

check_network_policy() {
	local check="a NetworkPolicy that denies DNS" timeout=$policy_timeout caveat=
	can_run "$check" || return 0
	if ! $can_opt_out; then
		timeout=$((policy_timeout + lease))
		caveat="; with watchPods: false, the control is served too"
	fi
	if ! await $margin always_gets control "$stable" addresses; then
		record skipped "$check" "CoreDNS loses queries, which looks like a denial"
		return
	fi
	create "the NetworkPolicy" <<X
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny}
spec: {podSelector: {matchLabels: {app: check}}, policyTypes: [Egress]}
X
	if ! await $timeout is_denied control; then
		record skipped "$check" "the control was not denied either, or CoreDNS loses queries$caveat"
	elif await $((lease + margin)) while_cached is_denied served; then
		conclude neighbour passed "$check"
	elif is_denied control && coredns_is_prompt && gets served "$stable" addresses; then
		policy_violated=true
		record FAILED "$check" "the pod was still answered after $lease s"
	else
		record skipped "$check" "CoreDNS is slow or loses queries, or the policy stopped applying"
	fi
	delete networkpolicy deny
}

# is_refused POD accepts both rcodes that Cilium's DNS proxy can be configured with.
is_refused() { gets "$1" "$stable" REFUSED || [ "$kind" = NXDOMAIN ]; }

# connects POD opens a connection to the external name, and sends nothing.
connects() {
	in_pod "$1" "nc -w 3 $external_name 443 </dev/null && echo connected"
	[[ $output == *connected ]]
}

# The rule for the cluster domain lets the proxy forward dnsguard's access probes, which is the case to test.
check_cilium() {
	local rules="Cilium's DNS rules" fqdns="Cilium's toFQDNs"
	require_cache "the cache resumes after a NetworkPolicy" $((lease + cache_timeout)) served || true
	if ! can_run "$rules"; then
		record skipped "$fqdns" "$not_cached"
		return
	fi
	create "the CiliumNetworkPolicy" <<X
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: restrict}
spec:
  endpointSelector: {matchLabels: {app: check}}
  egress:
    - toEndpoints: [{matchLabels: {"k8s:io.kubernetes.pod.namespace": "$dnsguard_namespace"}}]
      toPorts:
        - ports: [{port: "53", protocol: ANY}]
          rules: {dns: [{matchName: "${external_name%.}"}, {matchName: "$cluster_domain"}]}
    - toFQDNs: [{matchName: "${external_name%.}"}]
X
	if ! await $policy_timeout is_refused control; then
		record skipped "$rules" "the control was not refused either"
		record skipped "$fqdns" "the rules do not apply"
		return
	fi
	if await $((cilium_delay + margin)) while_cached is_refused served; then
		conclude neighbour passed "$rules"
	elif ! is_refused control || ! coredns_is_prompt || gets served "$stable" "no response"; then
		record skipped "$rules" "CoreDNS is slow or loses queries, or the rules stopped applying"
	elif [ "$kind" = addresses ]; then
		policy_violated=true
		record FAILED "$rules" "a forbidden name still resolved after $cilium_delay s"
	else
		record FAILED "$rules" "got $kind, unlike the control"
	fi

	# The control comes second, because its lookup would make Cilium allow the addresses for both pods.
	if await 10 connects served; then
		conclude neighbour passed "$fqdns"
	elif await 10 connects control; then
		record FAILED "$fqdns" "the pod cannot connect to an allowed name"
	else
		record skipped "$fqdns" "the control cannot connect either"
	fi
}

report() {
	local dataplane
	dataplane=$(json_strings ebpfDataplane <<<"$status")
	cat <<X

---- report ----
$results
dnsguard: $(json_strings version <<<"$status")
mode: $(json_strings state <<<"$status")${dataplane:+, beside $dataplane}
findings: $findings
$node_info
---- end of report ----

If your cluster enforces NetworkPolicies, 'kubectl dnsguard status' can report problems and exit with 1 for
about a minute, because this script denies DNS to its own pods. Ignore findings about $namespace.

X
	if $policy_violated; then
		echo "A denied pod was answered. That is expected if you have turned intercept.access.check off."
		echo "If intercept.access.lease is longer than $lease s, run this again with --lease SECONDS."
		echo "Otherwise turn the cache off, and report this privately, not in an issue: $project/blob/main/SECURITY.md"
	else
		echo "The report does not identify your cluster. Whatever the result, please send it to us:"
		echo "$project/issues/new?template=platform.yml"
	fi
}

parse_arguments "$@"
check_tools
context=$(env kubectl config current-context) || fail "choose a cluster with 'kubectl config use-context'"
namespace=dnsguard-check-$(od -An -N6 -tx1 /dev/urandom | tr -d ' \n')
echo "context: $context"
echo "node: $node"
inspect_node
check_permissions

echo "starting four pods in the namespace $namespace"
set_up
check_cache
check_answers
read_status || true # before the denied pods become findings
check_network_policy
! $has_cilium || check_cilium
report
! $failed
