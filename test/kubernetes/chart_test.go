package kubernetes

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
	driver "penstock/internal/tool/drill/kubernetes"
)

const (
	minimal = "--values=testdata/minimal.yaml"
	full    = "--values=testdata/full.yaml"
)

var variants = [][]string{{minimal}, {full}, {minimal, "--set=maintenance=true"}}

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

func TestChartRefusesUnsafeValues(t *testing.T) {
	systems.Only(t)
	for value, want := range map[string]string{
		"storage.deadLetters.existingClaim=shared":       "all replicas would share that claim",
		"storage.data.accessMode=ReadWriteMany":          "must not share a volume",
		"config.dead_letter.directory=/var/lib/penstock": "config.dead_letter.directory is refused",
		"config.tls.raft=off":                            "config.tls.raft is refused",
		"config.node.id=n1":                              "config.node.id is refused",
		"config.drain=5m":                                "set drainSeconds",
		"storage.data.size=50G":                          "/storage/data/size",
		"replicas=2":                                     "/replicas",
		"replicaCount=3":                                 "replicaCount",
		"secrets.tls=":                                   "/secrets/tls",
	} {
		_, err := try("", "helm", "template", "prod", chart, minimal, "--set", value)
		require.ErrorContains(t, err, want, value)
	}
}

func settings(t *testing.T, objects map[string]object) object {
	return parse(t, objects["ConfigMap/drill"].at("data").fields()["penstock.yaml"].(string))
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
	require.Equal(t, 70, pod.at("spec.terminationGracePeriodSeconds").value)
	changed := render(t, full, "--set=config.log.level=debug")["StatefulSet/drill"].at("spec.template")
	require.NotEqual(t, pod, changed, "a changed setting must restart the pods")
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
	require.Equal(t, "drill", settings(t, objects).text("cluster.name"))
}
