package fsm

import (
	"encoding/json"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
	"penstock/internal/spec"
)

// An older node finds an unknown key malformed, so this one must do the same while older nodes may exist.
func TestWebhookTLSIsMalformedBelowItsFeatureLevel(t *testing.T) {
	for _, value := range []string{`{"ca":"${env:A}"}`, `{}`, `null`} {
		put := command.ChannelPut{Spec: []byte(`{"name":"c","emitters":[{"name":"e","kind":"webhook","webhook":{"tls":` + value + `}}]}`)}
		r := newHarness(t)
		r.apply(command.Feature{Level: 2})
		require.Equal(t, command.Malformed, r.putWith(put).Status)
		r.apply(command.Feature{Level: 3})
		require.Equal(t, command.OK, r.putWith(put).Status)
	}
}

func putWebhook(fields string) command.ChannelPut {
	return command.ChannelPut{Spec: []byte(`{"name":"c","emitters":[{"name":"d","kind":"stdout"},
		{"name":"e","kind":"webhook","webhook":{` + fields + `}}]}`)}
}

func TestFeaturesAreRefusedBelowTheirLevel(t *testing.T) {
	for _, c := range []struct {
		level uint64
		use   command.Command
		want  string
	}{
		{2, command.DedupBound{Bytes: 1 << 30}, "the dedup bound needs feature level 2, but the cluster is at level 1"},
		{3, putWebhook(`"tls":{}`), "webhook.tls needs feature level 3"},
		{5, putWebhook(`"mode":"structured"`), "webhook.mode needs feature level 5"},
		{5, command.ChannelPut{Spec: []byte(`{"name":"c","split":"/"}`)}, "split needs feature level 5"},
		{5, command.ChannelPut{Spec: []byte(`{"name":"c","inbound":{"hmac":{"timestamp_prefix":"t="}}}`)}, "timestamp_prefix needs feature level 5"},
		{3, putWebhook(`"TLS":{}`), "webhook.tls needs feature level 3"},
		{3, putWebhook(`"url":"https://x.example/${env:A}"`), "a reference in webhook.url needs feature level 3"},
	} {
		r := newHarness(t)
		require.NoError(t, r.m.CheckEnabled(command.Encode(putWebhook(`"headers":{"tls":"${env:A}"}`))))
		r.apply(command.Feature{Level: c.level - 1})
		require.ErrorContains(t, r.m.CheckEnabled(command.Encode(c.use)), c.want)
		r.apply(command.Feature{Level: c.level})
		require.NoError(t, r.m.CheckEnabled(command.Encode(c.use)))
	}
}

func TestNewValueFromAnOlderLeaderIsAppliedAsOlderNodesDo(t *testing.T) {
	require.Equal(t, command.OK, newHarness(t).putWith(putWebhook(`"url":"https://x.example/${env:A}"`)).Status)
}

func TestCheckEnabledOfEventsAllocatesNothing(t *testing.T) {
	m, request := newHarness(t).m, command.EncodeRequest([]byte{requestFormat})
	require.Zero(t, testing.AllocsPerRun(100, func() { _ = m.CheckEnabled(request) }))
}

func TestEveryNewCommandIsAFeature(t *testing.T) {
	for kind := command.KindHandover + 1; kind <= command.LastKind; kind++ {
		f := commands[kind].needs
		require.True(t, f.level > 1 && f.name != "", "give the command %s a feature level in commands.go", kind)
		require.LessOrEqual(t, f.level, uint64(FeatureLevel), f.name)
	}
	for _, f := range features {
		require.LessOrEqual(t, f.level, uint64(FeatureLevel), f.name)
	}
}

// The file lists the keys that every version knows. Never add to it.
func TestEveryNewSpecKeyIsAFeature(t *testing.T) {
	known, err := os.ReadFile("testdata/spec-keys-level-1.txt")
	require.NoError(t, err)
	require.ElementsMatch(t, strings.Fields(string(known)), ungatedKeys(t, reflect.TypeFor[spec.Channel](), ""),
		"add new keys to the table in feature.go")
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
		key := strings.Replace(prefix+name, "emitters.batch", "emitters.compaction", 1) // its stored name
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

func TestStateFormatChangesOnlyWithAFeature(t *testing.T) {
	const rule = "older members must be able to read this node's snapshots: write the new format only at its feature level"
	require.Equal(t, []int{1, 1, 1}, []int{headVersion, snapshotVersion, requestFormat}, rule)
	require.EqualValues(t, tableGaps+1, tableEnd, rule)
}

// After any other error, the node would set its checkpoint aside as damaged.
func TestStateAboveTheFeatureLevelIsFromALaterVersion(t *testing.T) {
	r := newHarness(t)
	r.m.mu.feature = FeatureLevel + 1
	r.m.mu.mark(rowFeature)
	r.apply(command.Tick{})
	require.NoError(t, r.m.Checkpoint())
	_, err := Open(r.store, Config{})
	require.ErrorIs(t, err, command.ErrUnknown)
}

func TestForkRaisesTheFeatureLevel(t *testing.T) {
	r := newHarness(t)
	r.apply(command.Tick{})
	r.reopen()
	r.m.Fork([16]byte{2})
	r.apply(command.Tick{})
	require.EqualValues(t, levelForks, r.reopen().Feature())
}
