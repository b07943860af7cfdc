package kubernetes

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
)

func TestOnlyTheJobThatAppliesChannelsGetsTheAdminsToken(t *testing.T) {
	systems.Only(t)
	objects := render(t, full, "--set=channels.files=null,channels.configMap=own")
	job := objects["Job/drill-channels"]
	require.Equal(t, "post-install,post-upgrade", job.at("metadata.annotations").fields()["helm.sh/hook"])
	require.Equal(t, "own", job.named("spec.template.spec.volumes", "channels").text("configMap.name"))
	require.NotSubset(t, job.at("spec.template.metadata.labels").value, objects["Service/drill"].at("spec.selector").value)
	delete(objects, "Job/drill-channels")
	require.NotContains(t, fmt.Sprint(objects), "prod-admin")

	require.NotContains(t, render(t, full, "--set=maintenance=true"), "Job/drill-channels", "no node would respond")
	require.NotContains(t, render(t, drillConfig.ValueFlags()...), "Job/drill-channels", "a drill must not reach real destinations")
}

func TestTheChartRemovesSourcesOnlyOnRequest(t *testing.T) {
	systems.Only(t)

	require.NotContains(t, fmt.Sprint(render(t, full)["Job/drill-channels"]), "--remove-sources", "pruning does not imply it")
	require.Contains(t, fmt.Sprint(render(t, full, "--set=channels.removeSources=true")["Job/drill-channels"]), "--remove-sources")
}

func TestRenderedChartAppliesAndPrunesChannels(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	const job = "drill-channels"
	ctx, p := t.Context(), newProcesses(t)
	secrets, dir := newSecrets(t)
	token, err := os.ReadFile(filepath.Join(dir, "admin.token"))
	require.NoError(t, err)
	p.secrets["prod-admin"] = map[string][]byte{"admin.token": token}
	p.values = []string{"--set=channels.enabled=true"}
	require.NoError(t, p.Install(ctx, secrets))
	require.NoError(t, p.mount(job))

	var wait []string
	for _, arg := range p.spec(job).list("initContainers")[0].list("args") {
		wait = append(wait, arg.value.(string))
	}
	require.NoError(t, p.Exec(ctx, job, nil, wait...))
	require.NoError(t, p.Exec(ctx, job, nil))
	require.NoError(t, p.Exec(ctx, job, nil, "channel", "show", "orders"))

	stray := filepath.Join(dir, "stray.yaml")
	require.NoError(t, os.WriteFile(stray, []byte("channels: [{name: stray, semantics: at-least-once, order: none}]"), 0o600))
	require.NoError(t, p.Exec(ctx, job, nil, "channel", "apply", "-f", stray))
	require.ErrorContains(t, p.Exec(ctx, job, nil, "channel", "diff", "--scope=*", "-f", "/etc/penstock/channels"), "exit status 7")
	require.NoError(t, p.Exec(ctx, job, nil))
	require.NoError(t, p.Exec(ctx, job, nil, "channel", "diff", "--scope=*", "-f", "/etc/penstock/channels"))
}
