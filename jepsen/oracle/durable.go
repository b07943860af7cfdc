package oracle

import "slices"

// Thin is a run of indexes that too few logs hold.
type Thin struct {
	From, To uint64
	Held     int      // logs that hold them, or begin above them behind a snapshot
	Missing  []string // nodes whose logs end below, or lack them
	Unknown  int      // logs that could not be read so far
}

// TooFew returns the indexes up to upTo that are on fewer than a majority of the logs. Indexes below a log's
// start count as held in its snapshot. For an empty log, began provides the start last reported by the node.
// The unreadable part of a log may hold any index.
func TooFew(logs map[string]*Log, upTo uint64, began map[string]uint64) (thin []Thin, from uint64) {
	names := nodes(logs)
	first, have := map[string]uint64{}, map[string]map[uint64]bool{}
	for _, n := range names {
		have[n] = map[uint64]bool{}
		for _, e := range logs[n].Entries {
			have[n][e.Index] = true
		}

		first[n] = began[n]
		if len(logs[n].Entries) > 0 {
			first[n] = logs[n].Entries[0].Index
		}
		if first[n] > 0 && (from == 0 || first[n] < from) {
			from = first[n]
		}
	}

	for i := max(1, from); i <= upTo; i++ {
		t := Thin{From: i, To: i}
		for _, n := range names {
			switch {
			case have[n][i] || i < first[n]:
				t.Held++
			case logs[n].Problem != "":
				t.Unknown++
			default:
				t.Missing = append(t.Missing, n)
			}
		}
		if t.Held > len(names)/2 {
			continue
		}

		last := len(thin) - 1
		adjacent := last >= 0 && thin[last].To == i-1
		if adjacent && thin[last].Held == t.Held && slices.Equal(thin[last].Missing, t.Missing) {
			thin[last].To = i
			continue
		}
		thin = append(thin, t)
	}
	return thin, from
}
