package kubernetes

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
	driver "penstock/internal/tool/drill/kubernetes"
)

const (
	minimal = "--values=testdata/minimal.yaml"
	full    = "--values=testdata/full.yaml"

	someClients = "--set=networkPolicy.enabled=true,networkPolicy.clients[0].ipBlock.cidr=10.0.0.0/8"
	somePeers   = "--set=networkPolicy.enabled=true,networkPolicy.peers[0].ipBlock.cidr=10.9.0.4/32"
)

var variants = [][]string{{minimal}, {full}, {minimal, "--set=maintenance=true,secrets.identity=key", someClients, somePeers}}

func misspell(manifests string) string {
	return strings.Replace(manifests, "readinessProbe", "readynessProbe", 1)
}

func TestChartPassesLintAndMatchesTheAPITypes(t *testing.T) {
	systems.Only(t)
	for _, flags := range variants {
		run(t, "helm", append([]string{"lint", "--strict", chart}, flags...)...)
		manifests := run(t, "helm", append([]string{"template", "prod", chart}, flags...)...)
		_, err := try(manifests, "strict")
		require.NoError(t, err, flags)
		_, err = try(misspell(manifests), "strict")
		require.ErrorContains(t, err, "readynessProbe")
	}
}

func TestChartRejectsUnsafeValues(t *testing.T) {
	systems.Only(t)
	for value, want := range map[string]string{
		"storage.deadLetters.existingClaim=shared":       "all replicas would share that claim",
		"storage.data.accessMode=ReadWriteMany":          "must not share a volume",
		"config.dead_letter.directory=/var/lib/penstock": "config.dead_letter.directory is rejected",
		"config.tls.raft=off":                            "config.tls.raft is rejected",
		"config.node.id=n1":                              "config.node.id is rejected",
		"config.drain=5m":                                "set drainSeconds",
		"config.drain_delay=5s":                          "set drainDelaySeconds",
		"storage.data.size=50G":                          "/storage/data/size",
		"env[0].name=PENSTOCK_TLS_RAFT":                  "would override the chart's settings",
		`podLabels.app\.kubernetes\.io/name=other`:       "selects its pods by it",
		"config.backup.encrypt_to[0]=AGE-SECRET-KEY-1X":  "holds a private key",
		"channels.enabled=true":                          "set either files or configMap",
		"channels.enabled=true,channels.configMap=own":   "channels.tokenSecret",
		"channels.files.orders=text":                     "/channels/files",
		"replicas=2":                                     "/replicas",
		"replicaCount=3":                                 "replicaCount",
		"secrets.tls=":                                   "/secrets/tls",
	} {
		_, err := try("", "helm", "template", "prod", chart, minimal, "--set", value)
		require.ErrorContains(t, err, want, value)
	}
}

func settings(t *testing.T, objects map[string]object) object {
	return parse(t, configOf(objects["StatefulSet/drill"].at("spec.template")))
}

func configOf(pod object) string { return pod.text("metadata.annotations.penstock/config") }

func TestEachPodCarriesItsOwnConfigurationWhichAHookChecksFirst(t *testing.T) {
	systems.Only(t)
	objects := render(t, full)
	node, check := objects["StatefulSet/drill"].at("spec.template"), objects["Pod/drill-check"]
	require.NotEmpty(t, node.named("spec.volumes", "config").list("downwardAPI.items"))
	require.Equal(t, "pre-upgrade", check.at("metadata.annotations").fields()["helm.sh/hook"])
	require.Equal(t, configOf(node), configOf(check))
	require.Equal(t, node.at("spec.volumes"), check.at("spec.volumes"))
}

func TestAnOlderKubernetesGetsThePauseAsADrainDelay(t *testing.T) {
	systems.Only(t)
	for version, seconds := range map[string]int{"1.30.3": 40, "1.33.9-eks-1": 40, "1.34.0-eks-1": 10} {
		pod := render(t, minimal, "--kube-version="+version)["StatefulSet/drill"].at("spec.template.spec")
		require.Equal(t, fmt.Sprint(seconds, "s"), pod.list("containers")[0].named("env", "PENSTOCK_DRAIN_DELAY").text("value"), version)
		require.Equal(t, seconds+30+10, pod.at("terminationGracePeriodSeconds").value, version)
	}
}

func TestOnlyTheNodesGetTheServiceAccount(t *testing.T) {
	systems.Only(t)
	objects := render(t, full)
	pod := objects["StatefulSet/drill"].at("spec.template")
	require.Equal(t, "events", objects["ServiceAccount/drill"].text("metadata.annotations.role"))
	require.Equal(t, "drill", pod.text("spec.serviceAccountName"))
	require.Equal(t, "platform", pod.text("metadata.labels.team"))
	require.Equal(t, "eu-west-1", pod.list("spec.containers")[0].named("env", "AWS_REGION").text("value"))
	require.Empty(t, objects["Pod/drill-test-ready"].text("spec.serviceAccountName"))

	objects = render(t, minimal, "--set=serviceAccount.name=own")
	require.NotContains(t, objects, "ServiceAccount/own")
	require.Equal(t, "own", objects["StatefulSet/drill"].text("spec.template.spec.serviceAccountName"))
}

func TestChartDerivesTheSettingsFromTheValues(t *testing.T) {
	systems.Only(t)
	objects := render(t, full)
	config, pod := settings(t, objects), objects["StatefulSet/drill"].at("spec.template")
	require.Equal(t, "61440MiB", config.text("wal.max_bytes"))
	require.Equal(t, "1GiB", config.text("dead_letter.max_bytes"))
	require.Equal(t, 10000000, config.at("cluster.trailing_entries").value, "helm likes to write 1e+07")
	require.Equal(t, "drill-4.drill-nodes.new.svc.k8s.example:7072", config.list("cluster.seeds")[4].value)
	require.Equal(t, "60s", config.text("drain"))
	changed := render(t, full, "--set=config.log.level=debug")["StatefulSet/drill"].at("spec.template")
	require.NotEqual(t, pod, changed, "a changed setting must restart the pods")
}

func TestTheChartDelaysTheDrainAndWaitsForBoth(t *testing.T) {
	systems.Only(t)
	objects := render(t, full, "--kube-version=1.34.0")
	env := objects["StatefulSet/drill"].list("spec.template.spec.containers")[0].list("env")
	require.Contains(t, env, parse(t, "{name: PENSTOCK_DRAIN_DELAY, value: 10s}"))
	require.Equal(t, 10+60+10, objects["StatefulSet/drill"].at("spec.template.spec.terminationGracePeriodSeconds").value)
}

func TestTheChartsPodsAreReadyOnlyOnceTheHistoryHasASecondCopy(t *testing.T) {
	systems.Only(t)
	container := render(t, full)["StatefulSet/drill"].list("spec.template.spec.containers")[0]
	require.Contains(t, container.list("readinessProbe.httpGet.httpHeaders"), parse(t, "{name: Penstock-Await, value: history}"))
}

func TestOnlyNodesReachThePortsBetweenNodes(t *testing.T) {
	systems.Only(t)
	require.NotContains(t, render(t, minimal), "NetworkPolicy/drill", "it would widen the user's own policies")
	objects := render(t, minimal, "--set=networkPolicy.enabled=true")
	policy, nodes := objects["NetworkPolicy/drill"], objects["StatefulSet/drill"].at("spec.selector").value
	require.Equal(t, nodes, policy.at("spec.podSelector").value)
	rules := policy.list("spec.ingress")
	require.Len(t, rules, 2)
	require.Equal(t, []any{map[string]any{"podSelector": nodes}}, rules[0].at("from").value)
	require.Equal(t, parse(t, "{ports: [{port: 7070, protocol: TCP}]}"), rules[1])

	clients := render(t, minimal, someClients)["NetworkPolicy/drill"].list("spec.ingress")[1].list("from")
	require.Subset(t, objects["Pod/drill-test-ready"].at("metadata.labels").value, clients[0].at("podSelector.matchLabels").value)
	require.Equal(t, "10.0.0.0/8", clients[1].text("ipBlock.cidr"))

	peers := render(t, minimal, somePeers)["NetworkPolicy/drill"].list("spec.ingress")[0].list("from")
	require.Equal(t, nodes, peers[0].at("podSelector").value)
	require.Equal(t, "10.9.0.4/32", peers[1].text("ipBlock.cidr"))
}

func TestChartSelectsOnlyNodes(t *testing.T) {
	systems.Only(t)
	objects := render(t, minimal, "--set=serviceMonitor.enabled=true")
	pod := objects["StatefulSet/drill"].at("spec.template")

	spread := pod.list("spec.affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution")[0]
	require.Equal(t, "kubernetes.io/hostname", spread.text("topologyKey"))

	for _, selector := range []object{
		objects["Service/drill"].at("spec.selector"),
		objects["Service/drill-nodes"].at("spec.selector"),
		objects["PodDisruptionBudget/drill"].at("spec.selector.matchLabels"),
		spread.at("labelSelector.matchLabels"),
	} {
		require.Subset(t, pod.at("metadata.labels").value, selector.value)
		require.NotSubset(t, objects["Pod/drill-test-fsync"].at("metadata.labels").value, selector.value)
	}

	scraped := objects["ServiceMonitor/drill"].at("spec.selector.matchLabels").value
	require.Subset(t, objects["Service/drill-nodes"].at("metadata.labels").value, scraped)
	require.NotSubset(t, objects["Service/drill"].at("metadata.labels").value, scraped)
}

func TestChartPointsEveryAlertToTheConfiguredRunbook(t *testing.T) {
	systems.Only(t)
	objects := render(t, minimal, "--set=prometheusRule.enabled=true", "--set=prometheusRule.runbookBaseURL=https://wiki.example/penstock/")

	groups := objects["PrometheusRule/drill"].list("spec.groups")
	require.NotEmpty(t, groups)
	for _, group := range groups {
		for _, rule := range group.list("rules") {
			require.Contains(t, rule.text("annotations.runbook_url"), "https://wiki.example/penstock/docs/operate/", rule.text("alert"))
		}
	}
}

// drillConfig starts from a user's values for production.
var drillConfig = driver.Config{Namespace: "new", ClusterDomain: "cluster.local", Values: []string{"testdata/full.yaml"}}

func TestChartOfADrillKeepsTheStorageClassAndPublishesNothing(t *testing.T) {
	systems.Only(t)
	objects := render(t, drillConfig.ValueFlags()...)
	claim := objects["StatefulSet/drill"].named("spec.volumeClaimTemplates", "data")
	require.Equal(t, "fast", claim.text("spec.storageClassName"))
	require.Equal(t, "ClusterIP", objects["Service/drill"].text("spec.type"))
	require.Empty(t, objects["Service/drill"].at("metadata.annotations").value)
	require.NotContains(t, objects, "ServiceMonitor/drill")
	require.NotContains(t, objects, "ServiceAccount/drill")
	require.Equal(t, "drill", settings(t, objects).text("cluster.name"))
	require.Nil(t, settings(t, objects).at("backup").value, "it must not write to the bucket of production")
	require.NotContains(t, fmt.Sprint(objects), "prod-bucket")
}
