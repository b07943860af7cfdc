package command

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/internal/delivery"
)

func TestGoldenCommandsOfReplaysWithFiltersAndGroupsDecodeForEver(t *testing.T) {
	ref := delivery.EmitterRef{ChannelIndex: 7, EmitterIndex: 8}
	for name, c := range map[string]Command{
		"outcomes-filtered":       Outcomes{EmitterRef: ref, Epoch: 4, Node: "n2", Outcomes: []Outcome{{First: 6, Last: 6, Kind: delivery.Filtered}}},
		"job-start-ignore-filter": JobStart{ID: [16]byte{1}, EmitterRef: ref, Target: 9, IgnoreFilter: true},
		"job-start-one-event":     JobStart{ID: [16]byte{1}, EmitterRef: ref, Target: 9, FromLog: true, Seq: 4711},
		"job-start-group":         JobStart{ID: [16]byte{1}, EmitterRef: ref, Target: 9, Force: true, Group: Group{Until: 5e9, Fingerprint: 0x8badf00d, OnlyPoison: true}},
		"outcomes-fingerprint": Outcomes{
			EmitterRef: ref,
			Epoch:      4,
			Node:       "n2",
			Outcomes: []Outcome{
				{First: 6, Last: 6, Kind: delivery.Dead, Positions: []event.Position{{Index: 9}}, Fingerprint: 0x8badf00d},
			},
		},
		"outcomes-cause": Outcomes{
			EmitterRef: ref,
			Epoch:      4,
			Node:       "n2",
			Outcomes: []Outcome{
				{First: 6, Last: 6, Kind: delivery.Poison, Positions: []event.Position{{Index: 9}}, Fingerprint: 0x8badf00d, Cause: delivery.CauseExpression},
			},
		},
		"purge-selected":        Purge{EmitterRef: ref, Last: 300, Selected: &PurgeSelection{PausedAt: 1e18, Seqs: []uint64{5, 200}}},
		"job-progress-filtered": JobProgress{ID: [16]byte{1}, Epoch: 4, Node: "n2", From: 5, Next: 300, Filtered: []uint64{6, 298}},
		"job-progress-rejected": JobProgress{ID: [16]byte{1}, Epoch: 4, Node: "n2", From: 5, Next: 300, Rejected: []uint64{7, 297}},
	} {
		b := golden(t, name, Encode(c))
		got, err := Decode(b)
		require.NoError(t, err, name)
		require.Equal(t, c, got, name)
		require.Equal(t, b, Encode(c), "%s: the encoding changed", name)
	}
}

func TestGoldenCommandsWithTheOptionalPartsForCancellingDecodeForEver(t *testing.T) {
	ref := delivery.EmitterRef{ChannelIndex: 7, EmitterIndex: 8}
	for name, c := range map[string]Command{
		"cancel-by-producer":    Cancel{EmitterRef: ref, Deadline: 1e18, Seqs: []uint64{5}, DedupKey: [16]byte{1, 15: 16}},
		"restore-begin-release": RestoreBegin{Spec: []byte(`{"name":"c"}`), Release: true},
	} {
		t.Run(name, func(t *testing.T) {
			b := golden(t, name, Encode(c))
			got, err := Decode(b)
			require.NoError(t, err)
			require.Equal(t, c, got)
			require.Equal(t, b, Encode(c))
		})
	}
}
