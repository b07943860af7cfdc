package fsm

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
	"penstock/internal/spec"
	"penstock/internal/testkit/frozen"
)

// withNextLevel adds a command, a key and a value at a level that this binary does not have.
func withNextLevel(t *testing.T) (next uint64) {
	next = FeatureLevel + 1
	released := features
	purge := commands[command.KindPurge]
	t.Cleanup(func() { features, commands[command.KindPurge] = released, purge })

	commands[command.KindPurge].needs = feature{level: next, name: "a purge"}
	features = []feature{
		{level: next, name: "webhook.tls", key: "emitters.webhook.tls"},
		{level: next, name: "the type next", value: func(c *spec.Channel) bool { return c.Type == "next" }},
	}
	return next
}

// putWebhook returns a command that creates a channel whose webhook has these JSON fields.
func putWebhook(fields string) command.ChannelPut {
	return command.ChannelPut{Spec: []byte(`{"name":"c","emitters":[{"name":"d","kind":"stdout"},
		{"name":"e","kind":"webhook","webhook":{` + fields + `}}]}`)}
}

var putNewValue = command.ChannelPut{Spec: []byte(`{"name":"c","type":"next"}`)}

// A spec key from a later release is rejected until the cluster's feature level says that every node knows it. Older
// nodes find it malformed, and all nodes must get the same result.
func TestNewKeyIsMalformedBelowItsFeatureLevel(t *testing.T) {
	next := withNextLevel(t)
	for _, value := range []string{`{"ca":"${env:A}"}`, `{}`, `null`} {
		r := newHarness(t)
		put := putWebhook(`"tls":` + value)
		require.Equal(t, command.Malformed, r.putWith(put).Status)

		r.m.mu.feature = next // as after an upgrade of the whole cluster
		require.Equal(t, command.OK, r.putWith(put).Status)
	}
}

// The cluster's feature level rises once all nodes are upgraded. Until then, CheckEnabled keeps the leader from
// proposing a newer command, spec key or spec value.
func TestFeaturesAreRejectedBelowTheirLevel(t *testing.T) {
	next := withNextLevel(t)
	for _, c := range []struct {
		use  command.Command
		name string
	}{
		{command.Purge{}, "a purge"},
		{putWebhook(`"tls":{}`), "webhook.tls"},
		{putWebhook(`"TLS":{}`), "webhook.tls"},
		{putNewValue, "the type next"},
	} {
		m := newHarness(t).m

		// A header that is merely called "tls" is not the new key.
		require.NoError(t, m.CheckEnabled(command.Encode(putWebhook(`"headers":{"tls":"${env:A}"}`))))
		require.EqualError(t, m.CheckEnabled(command.Encode(c.use)),
			fmt.Sprintf("%s needs feature level %d, but the cluster is at level %d", c.name, next, firstLevel))

		m.mu.feature = next // as after an upgrade of the whole cluster
		require.NoError(t, m.CheckEnabled(command.Encode(c.use)))
	}
}

// An older leader does not know that a new spec value needs an upgraded cluster, and may commit it. Older nodes accept
// it, so this one must too, or their states would diverge.
func TestNewValueFromAnOlderLeaderIsAppliedAsOlderNodesDo(t *testing.T) {
	withNextLevel(t)
	require.Equal(t, command.OK, newHarness(t).putWith(putNewValue).Status)
}

func TestCheckEnabledOfEventsAllocatesNothing(t *testing.T) {
	m := newHarness(t).m
	request := command.Encode(command.Request{Body: []byte{requestFormat}})
	require.Zero(t, testing.AllocsPerRun(100, func() { _ = m.CheckEnabled(request) }))
}

// A command that is added after the first release must require a higher feature level, so that it is never sent to
// nodes that cannot apply it.
func TestEveryNewCommandIsAFeature(t *testing.T) {
	const lastOfFirstLevel = command.KindRestoreRequest
	for kind := lastOfFirstLevel + 1; kind <= command.LastKind; kind++ {
		f := commands[kind].needs
		require.Greater(t, f.level, uint64(firstLevel), "give the command %s a feature level in commands.go", kind)
		require.NotEmpty(t, f.name, "give the feature of the command %s a name in commands.go", kind)
		require.LessOrEqual(t, f.level, uint64(FeatureLevel), f.name)
	}

	for _, f := range features {
		require.LessOrEqual(t, f.level, uint64(FeatureLevel), f.name)
	}
}

// Each spec key is either in the first release's frozen list, or requires a feature level that keeps it from older
// nodes during an upgrade.
func TestEveryNewSpecKeyIsAFeature(t *testing.T) {
	const path = "testdata/format/spec-keys-level-1.txt"
	keys := ungatedKeys(t, reflect.TypeFor[spec.Channel](), "")
	known := frozen.Read(t, path, []byte(strings.Join(keys, "\n")+"\n"))
	require.ElementsMatch(t, strings.Fields(string(known)), keys, "add a new key to the table in feature.go, and remove none")
}

// ungatedKeys returns the JSON keys below a type that are not in the table of features.
func ungatedKeys(t *testing.T, typ reflect.Type, prefix string) (keys []string) {
	for typ.Kind() == reflect.Pointer || typ.Kind() == reflect.Slice {
		typ = typ.Elem()
	}
	if typ.Kind() != reflect.Struct || typ.Implements(reflect.TypeFor[json.Marshaler]()) {
		return nil
	}

	for field := range typ.Fields() {
		name, options, _ := strings.Cut(field.Tag.Get("json"), ",")
		key := prefix + name
		switch {
		case !field.IsExported() || name == "-":
		case slices.ContainsFunc(features, func(f feature) bool { return f.key == key }):
			require.Contains(t, options, "omit", "every spec would contain %s", key)
		default:
			keys = append(append(keys, key), ungatedKeys(t, field.Type, key+".")...)
		}
	}
	return keys
}

// This test pins the format versions and the number of tables. Whoever changes one must first make sure that the new
// format is written only after all nodes are upgraded.
func TestStateFormatChangesOnlyWithAFeature(t *testing.T) {
	const rule = "older members must be able to read this node's snapshots: write the new format only at its feature level"
	require.Equal(t, 1, headVersion, rule)
	require.Equal(t, 1, snapshotVersion, rule)
	require.Equal(t, 1, requestFormat, rule)
	require.EqualValues(t, tableMarks+1, tableEnd, rule)
}

// A checkpoint from a later release fails with ErrUnknown. After any other error, the node would set it aside as
// damaged.
func TestStateAboveTheFeatureLevelIsFromALaterVersion(t *testing.T) {
	// Write the checkpoint that a later release would leave behind.
	r := newHarness(t)
	r.m.mu.feature = FeatureLevel + 1
	r.m.mu.markDirty(rowFeature)
	r.apply(command.Tick{})
	require.NoError(t, r.m.Checkpoint())

	_, err := Open(r.store, Config{})
	require.ErrorIs(t, err, command.ErrUnknown)
}
