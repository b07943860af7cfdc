package fsm

import (
	"bytes"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
	"penstock/fsm/internal/wire"
	"penstock/internal/spec"
	"penstock/internal/testkit/frozen"
)

// A later release may store a spec with a key that this one cannot parse. Loading must report a newer version
// (ErrUnknown) and not damage.
func TestStateWithASpecKeyOfALaterLevelIsFromALaterVersion(t *testing.T) {
	r := newHarness(t)
	require.Equal(t, command.OK, r.putWith(putWebhook(`"url":"https://example.com"`)).Status)

	// Write the checkpoint that a later release would leave behind.
	c := r.m.mu.names["c"]
	c.canonical = putWebhook(`"from_a_later_release":true`).Spec
	r.m.mu.markDirty(c.rowSpec)
	r.m.mu.feature = FeatureLevel + 1
	r.m.mu.markDirty(rowFeature)
	require.NoError(t, r.m.Checkpoint())

	_, err := Open(r.store, Config{})
	require.ErrorIs(t, err, command.ErrUnknown)

	_, err = InspectSnapshot(bytes.NewReader(streamOf(t, r.store)))
	require.ErrorIs(t, err, command.ErrUnknown)
	require.NotErrorIs(t, err, ErrSnapshot)
}

// An unknown table means a newer version if the state's feature level is above this release's. Otherwise it means
// damage.
func TestAnUnknownTableIsDamageOnlyAtAKnownLevel(t *testing.T) {
	// The head lists the hash of one table, whose number this release does not know.
	emptySum := make([]byte, 32)
	h, err := decodeHead(append([]byte{headVersion, 1, 1, 1, byte(tableEnd)}, emptySum...))
	require.NoError(t, err)

	require.ErrorIs(t, loadAtLevel(t, newLoader(h), FeatureLevel+1), command.ErrUnknown)
	require.ErrorContains(t, loadAtLevel(t, newLoader(h), FeatureLevel), "does not exist at feature level")
}

// An unknown metadata row means a newer version if the state's feature level is above this release's. Otherwise it
// means damage.
func TestAnUnknownMetaRowIsDamageOnlyAtAKnownLevel(t *testing.T) {
	withUnknownRow := func() *loader {
		l := newLoader(head{})
		require.NoError(t, l.row(uint8(tableMeta), []byte("added"), nil))
		return l
	}

	require.ErrorIs(t, loadAtLevel(t, withUnknownRow(), FeatureLevel+1), command.ErrUnknown)
	require.ErrorContains(t, loadAtLevel(t, withUnknownRow(), FeatureLevel), "no such row")
}

// A flipped bit could make a checkpoint claim a later release's feature level, so the claim is believed only if the
// hash matches.
func TestALaterLevelWithAWrongHashIsDamage(t *testing.T) {
	l := newLoader(head{})
	require.NoError(t, l.row(uint8(tableMeta), []byte("feature"), wire.AppendUint(nil, FeatureLevel+1)))

	_, err := l.finish()
	require.ErrorContains(t, err, "stored hash")
}

// loadAtLevel adds the row with the feature level, makes the hashes match, and finishes the load.
func loadAtLevel(t *testing.T, l *loader, level uint64) error {
	require.NoError(t, l.row(uint8(tableMeta), []byte("feature"), wire.AppendUint(nil, level)))
	l.head.sums = l.s.tracker.sums

	_, err := l.finish()
	return err
}

// Each value of an enumerated spec field is either in the first release's frozen list, or requires a feature level that
// keeps it from older nodes.
func TestEveryNewSpecValueIsAFeature(t *testing.T) {
	values := ungatedValues(reflect.TypeFor[spec.Channel](), "")
	released := frozen.Read(t, "testdata/format/spec-values-level-1.txt", []byte(strings.Join(values, "\n")+"\n"))

	require.ElementsMatch(t, strings.Fields(string(released)), values,
		"add a new value to the table in feature.go, with KEY=VALUE as its name, and remove none")
}

// ungatedValues returns KEY=VALUE for each allowed value below a type, unless the key or the value is in the table of features.
func ungatedValues(typ reflect.Type, prefix string) (values []string) {
	for typ.Kind() == reflect.Pointer || typ.Kind() == reflect.Slice {
		typ = typ.Elem()
	}
	if typ.Kind() != reflect.Struct {
		return nil
	}

	for field := range typ.Fields() {
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		key := prefix + name
		if !field.IsExported() || slices.ContainsFunc(features, func(f feature) bool { return f.key == key }) {
			continue
		}

		for value := range strings.FieldsSeq(field.Tag.Get("values")) {
			pair := key + "=" + value
			if !slices.ContainsFunc(features, func(f feature) bool { return f.name == pair }) {
				values = append(values, pair)
			}
		}
		values = append(values, ungatedValues(field.Type, key+".")...)
	}
	return values
}
