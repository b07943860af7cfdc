package check

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/jepsen/client"
	"penstock/jepsen/destination"
	"penstock/jepsen/history"
	"penstock/jepsen/oracle"
)

// good is the evidence of a small, correct run. One writer sent ten orders, and one became a dead letter at "strict".
// The run has one partition of source offsets.
func good() Input {
	in := Input{
		Expect: Expect{MinAcks: 5, MinFaults: 1, Kinds: []string{"kill"}, Scenarios: 1, Channels: []string{"orders", "offsets"}, MinFinalRead: 2, Quiet: true},
		Emitters: []EmitterInfo{
			{Channel: "orders", Name: "hook", Kind: "webhook", Ordered: true}, {Channel: "orders", Name: "strict", Kind: "webhook", GivesUp: true},
			{Channel: "orders", Name: "files", Kind: "file"},
		},
		Faults:       []history.Fault{{Phase: history.Confirmed, Kind: "kill"}},
		Observations: []history.Observation{{Node: "n1", State: "leader", Term: 2, Commit: 16, Hashes: map[string]string{"4@5": "aa"}}, {Node: "n2", State: "follower", Term: 2, Commit: 16, Hashes: map[string]string{"4@5": "aa"}}},
		Final: Final{
			Ledgers:     map[string]map[string]client.Ledger{},
			DeadLetters: map[string][]client.DeadLetter{},
			Liveness:    []Liveness{{Name: "leader", OK: true}},
		},
		Logs: map[string]*oracle.Log{},
	}
	var seen []history.Seen
	entries := []oracle.Entry{{Index: 1}, {Index: 2, Commands: []oracle.Command{{Put: &oracle.Put{Name: "orders", Spec: "x", WindowNanos: 1e9, Emitters: []string{"hook"}}}}}}
	entries = append(entries, oracle.Entry{
		Index: 3,
		Commands: []oracle.Command{
			{Put: &oracle.Put{Name: "offsets", Spec: "x", WindowNanos: 1e9}},
			{Assign: &oracle.Assign{ChannelIndex: 2, EmitterIndex: 3, Node: "n1"}},
		},
	})
	for i := 1; i <= 10; i++ {
		id, position := fmt.Sprintf("w1-%d", i), fmt.Sprintf("%d.0", i+3)
		in.add("w1", history.Op{F: history.Write, Channel: "orders", IDs: []string{id}, Sums: []string{"s"}}, history.OK, history.Op{Acks: []history.Ack{{ID: id, Position: position}}})
		seen = append(seen, history.Seen{Source: "/jepsen/w1", ID: id, Position: position, Sum: "s"})
		event := "/jepsen/w1 " + id
		in.Attempts = append(in.Attempts, destination.Attempt{Emitter: "hook", From: "n1", At: 1, Batch: "c" + id, WebhookID: "h" + id, Events: []string{event}, Kept: true, Status: 200})
		in.Attempts = append(in.Attempts, destination.Attempt{Emitter: "strict", Batch: "d" + id, WebhookID: "g" + id, Events: []string{event}, Sums: []string{"s"}, Kept: i != 4, Status: 200})
		if i == 4 {
			in.Attempts[len(in.Attempts)-1].Status = 400
		}
		entries = append(entries, oracle.Entry{Index: uint64(i + 3), Commands: []oracle.Command{{Request: &oracle.Request{ChannelIndex: 2, SpecVersion: 1, Events: []oracle.Event{{Source: "/jepsen/w1", ID: id}}}}}})
	}
	in.Final.DeadLetters["orders"] = []client.DeadLetter{{ID: "dl", Channel: "orders", Emitter: "strict", Position: "7.0"}}
	in.Final.DeadRecords = []DeadRecord{{Node: "n1", ID: "dl", Event: "/jepsen/w1 w1-4", Emitter: "strict"}}
	for _, node := range []string{"n1", "n2"} {
		in.add("f"+node, history.Op{F: history.FinalTail, Node: node, Channel: "orders"}, history.OK, history.Op{Seen: seen})
		file := FileOut{Node: node, Emitter: "files", Name: "one.ndjson", Sum: "z"}
		for i := 1; i <= 10; i++ {
			file.Events = append(file.Events, fmt.Sprintf("/jepsen/w1 w1-%d", i))
		}
		in.Final.Files = append(in.Final.Files, file)
		in.Final.Ledgers[node] = map[string]client.Ledger{"orders": {
			Channel:  "orders",
			Accepted: 10,
			Balanced: true,
			Emitters: []client.LedgerRow{
				{Emitter: "hook", Accepted: 10, Delivered: 10}, {Emitter: "strict", Accepted: 10, Delivered: 9, Dead: 1}, {Emitter: "files", Accepted: 10, Delivered: 10},
			},
		}, "offsets": {Channel: "offsets", Accepted: 3, Balanced: true}}
	}
	in.addOffsets(&entries)
	for _, node := range []string{"n1", "n2"} {
		in.Logs[node] = &oracle.Log{Node: node, Entries: entries}
	}
	return in
}

func (in *Input) addOffsets(entries *[]oracle.Entry) {
	var seen []history.Seen
	for i := uint64(1); i <= 3; i++ {
		id, position := fmt.Sprintf("s1/p0/%d", i), fmt.Sprintf("%d.0", i+13)
		in.add("s1", history.Op{F: history.WriteOffset, Channel: "offsets", Source: "s1", Partition: "p0", IDs: []string{id}, Offset: &history.Offset{Position: i}}, history.OK, history.Op{Acks: []history.Ack{{ID: id, Position: position}}})
		in.add("r1", history.Op{F: history.ReadOffset, Channel: "offsets", Source: "s1", Partition: "p0"}, history.OK, history.Op{Offset: &history.Offset{Position: i}})
		seen = append(seen, history.Seen{Source: "/jepsen/s1", ID: id, Position: position})
		*entries = append(*entries, oracle.Entry{Index: i + 13, Commands: []oracle.Command{{Request: &oracle.Request{ChannelIndex: 4, SpecVersion: 1, Events: []oracle.Event{{Source: "/jepsen/s1", ID: id}}, Offset: &oracle.Offset{Source: "s1", Partition: "p0", Position: i}}}}})
	}
	for _, node := range []string{"n1", "n2"} {
		in.add("g"+node, history.Op{F: history.FinalTail, Node: node, Channel: "offsets"}, history.OK, history.Op{Seen: seen})
		in.add("o"+node, history.Op{F: history.FinalOffset, Node: node, Channel: "offsets", Source: "s1", Partition: "p0"}, history.OK, history.Op{Offset: &history.Offset{Position: 3}})
	}
}

// add records one operation from its invocation to its completion.
func (in *Input) add(who string, invoke history.Op, kind history.Type, complete history.Op) {
	seq := uint64(len(in.Ops) + 1)
	now := int64(len(in.Ops)) * 10
	invoke.Client, invoke.Seq, invoke.Type, invoke.T = who, seq, history.Invoke, now
	complete.Client, complete.Seq, complete.Type, complete.T = who, seq, kind, now+5
	complete.F, complete.Node, complete.Channel = invoke.F, invoke.Node, invoke.Channel
	complete.Source, complete.Partition = invoke.Source, invoke.Partition
	in.Ops = append(in.Ops, invoke, complete)
}

// final changes the events that node returned for a channel in the final read.
func (in *Input) final(node, channel string, change func([]history.Seen) []history.Seen) {
	for i, op := range in.Ops {
		if op.F == history.FinalTail && op.Type == history.OK && op.Channel == channel && (node == "" || op.Node == node) {
			in.Ops[i].Seen = change(append([]history.Seen(nil), op.Seen...))
		}
	}
}

func TestAGoodRunPasses(t *testing.T) {
	v := Judge(good())
	require.Equal(t, Pass, v.Status, "%v", v.Why)
}

func TestNodesMayDifferOnlyBeforeAGapThatTheyReport(t *testing.T) {
	for status, want := range map[int]Status{410: Pass, 503: Fail} {
		in := good()

		// The read at n2 shows the first event, fails, and goes on with the sixth.
		var rest []history.Seen
		in.final("n2", "orders", func(s []history.Seen) []history.Seen { rest = s[5:]; return s[:1] })
		read := history.Op{F: history.FinalTail, Node: "n2", Channel: "orders"}
		in.add("fn2", read, history.Fail, history.Op{Status: status})
		in.add("fn2", read, history.OK, history.Op{Seen: rest})

		require.Equal(t, want, checkDivergence(in, gather(in.Ops)).Status, "after a %d", status)
	}
}

func TestEachCheckerFindsItsPlantedViolation(t *testing.T) {
	without := func(i int) func([]history.Seen) []history.Seen {
		return func(s []history.Seen) []history.Seen { return append(s[:i], s[i+1:]...) }
	}
	cases := []struct {
		name, check, says string
		plant             func(*Input)
	}{
		{"lost prefix", "set", "lost (prefix)", func(in *Input) { in.final("n1", "orders", without(0)) }},
		{"lost middle", "set", "lost (middle)", func(in *Input) { in.final("n1", "orders", without(4)) }},
		{"lost postfix", "set", "lost (postfix)", func(in *Input) { in.final("n1", "orders", without(9)) }},
		{"never sent", "set", "never sent", func(in *Input) {
			in.final("", "orders", func(s []history.Seen) []history.Seen {
				return append(s, history.Seen{Source: "/x", ID: "y", Position: "90.0"})
			})
		}},
		{"denied but there", "set", "certainly not committed", func(in *Input) {
			in.add("w2", history.Op{F: history.Write, Channel: "orders", IDs: []string{"w2-1"}}, history.Fail, history.Op{})
			in.final("", "orders", func(s []history.Seen) []history.Seen {
				return append(s, history.Seen{Source: "/jepsen/w2", ID: "w2-1", Position: "90.0"})
			})
		}},
		{"duplicated", "set", "duplicated", func(in *Input) {
			in.final("n2", "orders", func(s []history.Seen) []history.Seen {
				again := s[3]
				again.Position = "91.0"
				return append(s, again)
			})
		}},
		{"changed bytes", "set", "is not what was sent", func(in *Input) {
			in.final("", "orders", func(s []history.Seen) []history.Seen { s[2].Sum = "other"; return s })
		}},
		{"position moved", "positions", "was at 4.0 and is at 4.7", func(in *Input) {
			in.final("", "orders", func(s []history.Seen) []history.Seen { s[0].Position = "4.7"; return s })
		}},
		{"out of order in one reader", "positions", "is shown after", func(in *Input) {
			in.final("n1", "orders", func(s []history.Seen) []history.Seen { s[0], s[1] = s[1], s[0]; return s })
		}},
		{"shown, then gone", "positions", "and is gone", func(in *Input) {
			in.add("t1", history.Op{F: history.Tail, Channel: "orders"}, history.OK, history.Op{Seen: []history.Seen{{Source: "/jepsen/w9", ID: "w9-1", Position: "8.1"}}})
		}},
		{"passed over by a reader", "positions", "w1-3 at 6.0 of channel orders was not shown to t1, which was shown 7.0", func(in *Input) {
			shown := gather(in.Ops).final["orders"]["n1"]
			in.add("t1", history.Op{F: history.Tail, Channel: "orders"}, history.OK, history.Op{Seen: shown[:2]})
			in.add("t1", history.Op{F: history.Tail, Channel: "orders"}, history.OK, history.Op{Seen: shown[3:4]})
		}},
		{"other bytes for a reader", "positions", "w1-1 at 4.0 was shown to t1 otherwise", func(in *Input) {
			shown := gather(in.Ops).final["orders"]["n1"][0]
			shown.Sum = "t"
			in.add("t1", history.Op{F: history.Tail, Channel: "orders"}, history.OK, history.Op{Seen: []history.Seen{shown}})
		}},
		{"nodes differ", "divergence", "differ at event 5", func(in *Input) {
			in.final("n2", "orders", func(s []history.Seen) []history.Seen { s[5].ID = "w1-99"; return s })
		}},
		{"writer's order turned", "writer order", "stands after number", func(in *Input) {
			in.final("", "orders", func(s []history.Seen) []history.Seen { s[4].ID, s[5].ID = s[5].ID, s[4].ID; return s })
		}},
		{"offset gap", "source offsets", "gap or duplicate", func(in *Input) { in.final("", "offsets", without(1)) }},
		{"offset beyond the records", "source offsets", "only 3 records", func(in *Input) {
			in.add("r1", history.Op{F: history.ReadOffset, Channel: "offsets", Source: "s1", Partition: "p0"}, history.OK, history.Op{Offset: &history.Offset{Position: 7}})
		}},
		{"offset forgotten on one node", "source offsets", "and n2 knows of none at the end", func(in *Input) { in.Ops[len(in.Ops)-1].Offset = nil }},
		{"offset too low on one node", "source offsets", "and n2 gives 2 at the end", func(in *Input) { in.Ops[len(in.Ops)-1].Offset.Position = 2 }},
		{"offset other than the log's", "source offsets", "n2 gives offset 4 at the end, the log says 3", func(in *Input) { in.Ops[len(in.Ops)-1].Offset.Position = 4 }},
		{"offset with another record than the log's", "source offsets", "n2 gives record 7, closed false at the end, the log says 0, false", func(in *Input) { in.Ops[len(in.Ops)-1].Offset.Record = 7 }},
		{"stale offset read", "linearizable offsets", "not linearizable", func(in *Input) {
			in.add("r1", history.Op{F: history.ReadOffset, Channel: "offsets", Source: "s1", Partition: "p0"}, history.OK, history.Op{Offset: &history.Offset{Position: 1}})
		}},
		{"offset read as absent", "linearizable offsets", "not linearizable", func(in *Input) {
			in.add("r1", history.Op{F: history.ReadOffset, Channel: "offsets", Source: "s1", Partition: "p0"}, history.OK, history.Op{})
		}},
		{"not delivered", "deliveries", "neither at the destination", func(in *Input) { in.Attempts = in.Attempts[2:] }},
		{"delivered what is not stored", "deliveries", "which is not stored", func(in *Input) {
			in.Attempts = append(in.Attempts, destination.Attempt{Emitter: "hook", Batch: "q", WebhookID: "q", Events: []string{"/x y"}, Kept: true})
		}},
		{"order of a key turned", "order per key", "first after number", func(in *Input) { in.Attempts[0], in.Attempts[4] = in.Attempts[4], in.Attempts[0] }},
		{"compaction id changed", "ids", "and then in", func(in *Input) {
			again := in.Attempts[0]
			again.Batch = "other"
			in.Attempts = append(in.Attempts, again)
		}},
		{"compaction members changed", "ids", "had members", func(in *Input) {
			again := in.Attempts[0]
			again.Events = []string{"/jepsen/w1 w1-77"}
			in.Attempts = append(in.Attempts, again)
		}},
		{"webhook id changed", "ids", "and then", func(in *Input) {
			again := in.Attempts[0]
			again.WebhookID = "other"
			in.Attempts = append(in.Attempts, again)
		}},
		{"ledger out of balance", "ledger", "does not balance", func(in *Input) { in.Final.Ledgers["n1"]["orders"].Emitters[0].Delivered = 9 }},
		{"ledger counts another number", "ledger", "are stored", func(in *Input) {
			l := in.Final.Ledgers["n2"]["orders"]
			l.Accepted = 11
			in.Final.Ledgers["n2"]["orders"] = l
		}},
		{"still pending", "ledger", "still pending", func(in *Input) {
			row := &in.Final.Ledgers["n1"]["orders"].Emitters[0]
			row.Delivered, row.Pending = 9, 1
		}},
		{"lost on at-least-once", "ledger", "lost deliveries", func(in *Input) {
			row := &in.Final.Ledgers["n1"]["orders"].Emitters[0]
			row.Delivered, row.Lost = 9, 1
		}},
		{"filtered without a filter", "ledger", "filtered deliveries, want 0 to 0", func(in *Input) {
			row := &in.Final.Ledgers["n1"]["orders"].Emitters[0]
			row.Delivered, row.Filtered = 9, 1
		}},
		{"discarded by nobody", "ledger", "operators discarded 0", func(in *Input) {
			row := &in.Final.Ledgers["n1"]["orders"].Emitters[0]
			row.Delivered, row.Discarded = 9, 1
		}},
		{"an emitter without a balance", "ledger", "n2 has no balance for orders/strict", func(in *Input) {
			l := in.Final.Ledgers["n2"]["orders"]
			l.Emitters = l.Emitters[:1]
			in.Final.Ledgers["n2"]["orders"] = l
		}},
		{"dead letter of an emitter that never gives up", "dead letters", "never gives up", func(in *Input) {
			in.Final.DeadRecords = append(in.Final.DeadRecords, DeadRecord{Node: "n1", ID: "x", Event: "/jepsen/w1 w1-5", Emitter: "hook"})
		}},
		{"and in the ledger", "ledger", "never gives up", func(in *Input) {
			row := &in.Final.Ledgers["n1"]["orders"].Emitters[0]
			row.Delivered, row.Dead = 9, 1
		}},
		{"given up without a rejected attempt", "dead letters", "after 1 attempts, of which the destination rejected 0", func(in *Input) {
			in.Attempts[7].Status = 200
		}},
		{"given up too early", "dead letters", "after 3 attempts, of which the destination rejected 3", func(in *Input) {
			in.Attempts[7].Status = 503
			in.Attempts = append(in.Attempts, in.Attempts[7], in.Attempts[7])
		}},
		{"delivered with other bytes", "deliveries", "at the destination of strict is not what was sent", func(in *Input) { in.Attempts[1].Sums = []string{"t"} }},
		{"file with other bytes", "files", "at file one.ndjson is not", func(in *Input) {
			in.Final.Files[0].Sums, in.Final.Files[1].Sums = []string{"t"}, []string{"t"}
		}},
		{"dead letter with other bytes", "dead letters", "is not what was sent", func(in *Input) { in.Final.DeadRecords[0].Sum = "t" }},
		{"reported as a conflict", "set", "stored with other content", func(in *Input) { in.Ops[1].Acks[0].Conflict = true }},
		{"rejected as a conflict", "set", "rejected for reusing its ids", func(in *Input) {
			in.Ops[1].Type = history.Fail
			in.Ops[1].Problem = "reused-id"
		}},
		{"booked as delivered, with more dead letters than are listed", "ledger", "n1 says 10 delivered for orders/strict, whose destination kept 9", func(in *Input) {
			in.Final.Truncated = map[string]bool{"orders": true}
			row := &in.Final.Ledgers["n1"]["orders"].Emitters[1]
			row.Delivered, row.Dead = 10, 0
		}},
		{"dead letter under another id", "dead letters", "stands in the files under another id", func(in *Input) { in.Final.DeadRecords[0].ID = "x" }},
		{"dead letter in no file", "dead letters", "in no dead-letter file", func(in *Input) { in.Final.DeadRecords = nil }},
		{"dead letter record torn", "dead letters", "in no dead-letter file", func(in *Input) { in.Final.DeadRecords[0].Torn = true }},
		{"file differs between nodes", "files", "other bytes", func(in *Input) { in.Final.Files[1].Sum = "y" }},
		{"event in two files", "files", "and in file", func(in *Input) {
			two := in.Final.Files[0]
			two.Name = "two.ndjson"
			in.Final.Files = append(in.Final.Files, two)
		}},
		{"event in no file", "files", "is in no file", func(in *Input) {
			in.Final.Files[0].Events = in.Final.Files[0].Events[1:]
			in.Final.Files[1].Events = in.Final.Files[1].Events[1:]
		}},
		{"logs diverged", "logs", "diverged", func(in *Input) {
			entries := append([]oracle.Entry(nil), in.Logs["n2"].Entries...)
			entries[6].Sum = "other"
			in.Logs["n2"] = &oracle.Log{Node: "n2", Entries: entries}
		}},
		{"gap in a log", "logs", "gap", func(in *Input) {
			entries := in.Logs["n2"].Entries
			in.Logs["n2"] = &oracle.Log{Node: "n2", Entries: append(append([]oracle.Entry(nil), entries[:4]...), entries[5:]...)}
		}},
		{"committed and on one disk only", "logs", "entries 13 to 16 were committed, and only 1 of 3 logs hold them: not those of [n2 n3]", func(in *Input) {
			in.Logs["n2"] = &oracle.Log{Node: "n2", Entries: in.Logs["n1"].Entries[:12]}
			in.Logs["n3"] = in.Logs["n2"]
		}},
		{"an empty log", "logs", "were committed, and only 1 of 2", func(in *Input) { in.Logs["n2"] = &oracle.Log{Node: "n2"} }},
		{"counts by the log, not shown", "logs", "no node shows it", func(in *Input) { in.final("", "orders", without(4)) }},
		{"shown, does not count by the log", "logs", "does not count by the log", func(in *Input) {
			in.final("", "orders", func(s []history.Seen) []history.Seen { return append(s, history.Seen{ID: "y", Position: "13.9"}) })
		}},
		{"state hash differs", "state hashes", "state at 4@5", func(in *Input) { in.Observations[1].Hashes["4@5"] = "bb" }},
		{"two leaders of a term", "leaders and terms", "both call themselves leader", func(in *Input) { in.Observations[1].State = "leader" }},
		{"term forgotten", "leaders and terms", "was forgotten", func(in *Input) {
			in.Observations = append(in.Observations, history.Observation{Node: "n1", Term: 1})
		}},
		{"term forgotten beside another's lost disk", "leaders and terms", "n1 was in term 2 and is in term 1", func(in *Input) {
			in.Faults = append(in.Faults, history.Fault{Phase: history.Begin, Kind: "lost-disk", ID: 1, Targets: []string{"n2"}})
			in.Observations = append(in.Observations, history.Observation{Node: "n2", Term: 1}, history.Observation{Node: "n1", Term: 1})
		}},
		{"old owner goes on", "fencing", "went on for", func(in *Input) {
			for i := range 20 {
				in.Attempts = append(in.Attempts, destination.Attempt{Emitter: "hook", From: "n2", At: 50e9 + int64(i)*1e9, Batch: "cw1-1", WebhookID: "hw1-1", Events: []string{"/jepsen/w1 w1-1"}, Kept: true, Status: 200})
			}
			in.Observations[0].Commit = 18
			own := func(node string, stamp int64, epoch uint64) oracle.Entry {
				return oracle.Entry{Index: uint64(16 + epoch), Stamp: stamp, Commands: []oracle.Command{{Assign: &oracle.Assign{ChannelIndex: 2, EmitterIndex: 3, Node: node, IfEpoch: epoch}}}}
			}
			entries := append(append([]oracle.Entry(nil), in.Logs["n1"].Entries...), own("n2", 1e9, 1), own("n1", 30e9, 2))
			in.Logs["n1"], in.Logs["n2"] = &oracle.Log{Node: "n1", Entries: entries}, &oracle.Log{Node: "n2", Entries: entries}
		}},
		{"restarted old owner sends", "fencing", "began to send", func(in *Input) {
			in.Attempts = append(in.Attempts, destination.Attempt{Emitter: "hook", From: "n2", At: 50e9, Batch: "cw1-1", WebhookID: "hw1-1", Events: []string{"/jepsen/w1 w1-1"}, Kept: true, Status: 200})
			in.Faults = append(in.Faults, history.Fault{Phase: history.Started, Targets: []string{"n2"}, Wall: 40e9})
			entries := append([]oracle.Entry(nil), in.Logs["n1"].Entries...)
			in.Observations[0].Commit = 18
			for epoch, node := range []string{"n2", "n1"} {
				entries = append(entries, oracle.Entry{Index: uint64(17 + epoch), Stamp: int64(1+epoch) * 10e9, Commands: []oracle.Command{{Assign: &oracle.Assign{ChannelIndex: 2, EmitterIndex: 3, Node: node, IfEpoch: uint64(epoch + 1)}}}})
			}
			in.Logs["n1"], in.Logs["n2"] = &oracle.Log{Node: "n1", Entries: entries}, &oracle.Log{Node: "n2", Entries: entries}
		}},
		{"ran on after a failed fsync", "reactions", "runs on", func(in *Input) {
			in.Faults = append(in.Faults, history.Fault{Phase: history.Violation, Kind: "fsync-fail", Detail: "n1 runs on"})
		}},
		{"panic in a log", "reactions", "in a node's log", func(in *Input) { in.Final.Alarms = []string{"n1.log:7: panic: x"} }},
		{"no leader in time", "liveness", "not within", func(in *Input) { in.Final.Liveness[0].OK = false }},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			in := good()
			c.plant(&in)
			v := Judge(in)
			require.Equal(t, Fail, v.Status)
			found := false
			for _, r := range v.Checks {
				if r.Name == c.check {
					found = true
					require.Equal(t, Fail, r.Status, "%+v", v.Why)
					require.Contains(t, fmt.Sprint(r.Violations), c.says)
				}
			}
			require.True(t, found, "no check is named %s", c.check)
		})
	}
}

func TestAnUnknownWriteMayBeThereOrNot(t *testing.T) {
	for _, there := range []bool{true, false} {
		in := good()
		in.add("w2", history.Op{F: history.Write, Channel: "orders", IDs: []string{"w2-1"}}, history.Info, history.Op{})
		if there {
			in.final("", "orders", func(s []history.Seen) []history.Seen {
				return append(s, history.Seen{Source: "/jepsen/w2", ID: "w2-1", Position: "90.0"})
			})
		}
		r := checkSet(in, gather(in.Ops))
		require.Equal(t, Pass, r.Status, r.Violations)
	}
}

func TestARunInWhichTooLittleHappenedIsInvalid(t *testing.T) {
	require.Equal(t, Pass, Judge(good()).Status)
	cases := []struct {
		name  string
		plant func(*Input)
		why   string
	}{
		{"too few acks", func(in *Input) { in.Expect.MinAcks = 1000 }, "13 events were acknowledged, want at least 1000"},
		{"no confirmed fault", func(in *Input) { in.Faults[0].Phase = history.Begin }, "0 faults were confirmed"},
		{"fewer faults than asked", func(in *Input) { in.Expect.MinFaults = 20 }, "1 faults were confirmed, want at least 20"},
		{"asked kind never seen", func(in *Input) { in.Expect.Kinds = append(in.Expect.Kinds, "bitflip") }, "bitflip was asked for and never confirmed"},
		{"most activations did not show", func(in *Input) {
			for id := 1; id <= 3; id++ {
				in.Faults = append(in.Faults, history.Fault{Phase: history.Begin, Kind: "kill", ID: id})
			}
			in.Faults = append(in.Faults, history.Fault{Phase: history.Error, Kind: "kill", ID: 1}, history.Fault{Phase: history.Confirmed, Kind: "kill", ID: 3}, history.Fault{Phase: history.Confirmed, Kind: "kill", ID: 3})
			in.Faults[0].ID = 9 // one more that did
			in.Faults = append(in.Faults, history.Fault{Phase: history.Begin, Kind: "kill", ID: 9}, history.Fault{Phase: history.Begin, Kind: "kill", ID: 8})
		}, "kill: 2 of 5 activations were confirmed, want half"},
		{"empty scenario list", func(in *Input) { in.Expect.Scenarios = 0 }, "no fault was planned"},
		{"no fault kind asked for", func(in *Input) { in.Expect.Kinds = nil }, "no fault was planned"},
		{"no channel had any writer", func(in *Input) { in.Expect.Channels = nil }, "no channel had writers"},
		{"writers stopped after a moment", func(in *Input) {
			in.add("r9", history.Op{F: history.ReadOffset, Channel: "offsets", Source: "s1", Partition: "p9"}, history.OK, history.Op{})
			in.Ops[len(in.Ops)-1].T += 1000 * in.Ops[len(in.Ops)-1].T
		}, "the writers stood still"},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			in := good()
			c.plant(&in)
			v := Judge(in)
			require.Equal(t, Invalid, v.Status)
			require.Contains(t, fmt.Sprint(v.Checks[len(v.Checks)-1].Violations), c.why)
		})
	}
}

func TestATrimmedRunWithNothingLeftToReadIsNotEmpty(t *testing.T) {
	in := good()
	in.Expect.Trimmed = true
	shown := gather(in.Ops).final["orders"]["n1"]
	in.add("t1", history.Op{F: history.Tail, Node: "n1", Channel: "orders"}, history.OK, history.Op{Seen: shown})
	for _, node := range []string{"n1", "n2"} {
		in.final(node, "orders", func([]history.Seen) []history.Seen { return nil })
	}
	r := checkVacuity(in, func() *facts { f := gather(in.Ops); f.trimmed = true; return f }())
	require.Equal(t, Pass, r.Status, r.Violations)
	r = checkVacuity(in, gather(in.Ops))
	require.Equal(t, Fail, r.Status)
}

// A trimmed log is valid evidence only if it also records that retained events were dropped up to its start.
func TestTrimmedLogsAreJudgedOnlyIfTheyRecordTheDroppedEvents(t *testing.T) {
	in := good()
	for _, l := range in.Logs {
		l.Entries = l.Entries[3:]
	}
	f := gather(in.Ops)
	require.Equal(t, Unknown, checkLogs(in, f).Status)
	for _, l := range in.Logs {
		f.horizon = l.Entries[0].Index - 2
	}
	require.Equal(t, Unknown, checkLogs(in, f).Status)
	f.horizon++
	r := checkLogs(in, f)
	require.Equal(t, Pass, r.Status, r.Violations)
	require.NotZero(t, r.Numbers["starts at"])
}

func TestUnreadableLogsAreUnknownNotAViolation(t *testing.T) {
	in := good()
	for _, l := range in.Logs {
		l.Problem, l.Entries = "decode: malformed", nil
	}
	r := checkLogs(in, gather(in.Ops))
	require.Equal(t, Unknown, r.Status, r.Violations)
	require.Equal(t, Unknown, Judge(in).Status)
}

func TestChecksWithoutAccessToEvidenceAreMarkedLeftOut(t *testing.T) {
	in := good()
	in.Expect.Reachable, in.Logs, in.Final.Files, in.Final.DeadRecords = true, nil, nil, nil
	v := Judge(in)
	require.Equal(t, Pass, v.Status, v.Why)
	left := map[string]Status{}
	for _, c := range v.Checks {
		left[c.Name] = c.Status
	}
	for _, name := range []string{"fencing", "dead letters", "files", "logs"} {
		require.Equal(t, LeftOut, left[name], name)
	}
}

func TestEventsDroppedForSpaceMustHaveBeenDelivered(t *testing.T) {
	yielded := func(horizon uint64) Input {
		in := good()
		for _, node := range []string{"n1", "n2"} {
			in.final(node, "orders", func(s []history.Seen) []history.Seen { return s[2:] }) // 4.0 and 5.0 are not readable any more
			l := *in.Logs[node]
			l.Entries = append(slices.Clone(l.Entries), oracle.Entry{Index: 17, Commands: []oracle.Command{{Yield: horizon}}})
			in.Logs[node] = &l
		}
		in.Observations[0].Commit = 17
		return in
	}
	in := yielded(6)
	require.Equal(t, Pass, checkSetOf(in).Status, checkSetOf(in).Violations)
	require.Equal(t, Fail, checkSetOf(yielded(5)).Status, "5.0 is not below the horizon")

	in.Attempts = in.Attempts[2:] // the first event reached no destination
	require.Equal(t, Fail, checkSetOf(in).Status)
}

// checkSetOf is the set check as Judge does it.
func checkSetOf(in Input) Result {
	for _, c := range Judge(in).Checks {
		if c.Name == "set" {
			return c
		}
	}
	return Result{}
}

func TestOffsetsThatWereNotReadAtTheEndAreUnknown(t *testing.T) {
	in := good()
	in.Ops = in.Ops[:len(in.Ops)-2]
	r := checkOffsets(in, gather(in.Ops))
	require.Equal(t, Unknown, r.Status, r.Violations)
}

func TestAnIncompleteHistoryCannotPass(t *testing.T) {
	in := good()
	in.Holes = []string{"history w1.jsonl has 3 records of 20"}
	require.Equal(t, Unknown, Judge(in).Status)
	in.final("", "orders", func(s []history.Seen) []history.Seen {
		return append(s, history.Seen{Source: "/x", ID: "y", Position: "90.0"})
	})
	require.Equal(t, Pass, checkSetOf(in).Status, "the evidence no longer shows that the event was never sent")
	in.final("n1", "orders", func(s []history.Seen) []history.Seen { return s[1:] })
	require.Equal(t, Fail, checkSetOf(in).Status, "a missing acknowledged event is still a loss")
}

func TestAViolationOutweighsALackOfEvidence(t *testing.T) {
	in := good()
	in.Expect.MinAcks = 1000
	in.final("n1", "orders", func(s []history.Seen) []history.Seen { return s[1:] })
	require.Equal(t, Fail, Judge(in).Status)
}

func TestATimeoutOfTheCheckerIsUnknownNotPass(t *testing.T) {
	r := newResult("x")
	r.unknown("no response")
	require.Equal(t, Unknown, worse(Pass, r))
	require.Equal(t, Fail, worse(Fail, r))
}

func TestAnUnfinishedDeliveryIsUnknownWhenTheRunDidNotWait(t *testing.T) {
	in := good()
	in.Expect.Quiet = false
	in.Attempts = in.Attempts[2:]
	for _, ledgers := range in.Final.Ledgers {
		for i := range 2 {
			row := &ledgers["orders"].Emitters[i]
			row.Delivered, row.Pending = row.Delivered-1, 1
		}
	}
	require.Equal(t, Unknown, Judge(in).Status)
}

func TestMoreMissingThanPendingIsLostAlsoWhenTheRunDidNotWait(t *testing.T) {
	in := good()
	in.Expect.Quiet = false
	in.Attempts = in.Attempts[2:] // their events are missing, and the ledgers have nothing pending
	v := Judge(in)
	require.Equal(t, Fail, v.Status)
	require.Contains(t, fmt.Sprintf("%+v", v), "nor dead letters, and it has only 0 pending")
}

// A check without any input has proved nothing, and must report that.
func TestACheckWithoutInputDoesNotPass(t *testing.T) {
	cases := []struct {
		check string
		want  Status
		plant func(*Input)
	}{
		{"state hashes", Unknown, func(in *Input) { in.Observations[1].Hashes = nil }},
		{"leaders and terms", Unknown, func(in *Input) { in.Observations[0].State = "follower" }},
		{"fencing", Unknown, func(in *Input) {
			for i := range in.Attempts {
				in.Attempts[i].From = ""
			}
		}},
		{"fencing", LeftOut, func(in *Input) {
			for n, l := range in.Logs {
				in.Logs[n] = &oracle.Log{Node: n, Entries: l.Entries[5:]}
			}
		}},
		{"order per key", Unknown, func(in *Input) { in.Attempts = nil }},
		{"order per key", LeftOut, func(in *Input) { in.Emitters[0].Ordered = false }},
		{"ids", Unknown, func(in *Input) { in.Attempts = nil }},
		{"files", Unknown, func(in *Input) { in.Final.Files, in.Expect.Quiet = nil, false }},
		{"files", LeftOut, func(in *Input) { in.Final.Files, in.Emitters = nil, in.Emitters[:2] }},
		{"files", LeftOut, func(in *Input) {
			in.Final.Files = nil
			in.Faults = append(in.Faults, history.Fault{Phase: history.Begin, Kind: "replace-all", ID: 1, Targets: []string{"n1", "n2"}})
		}},
		{"source offsets", LeftOut, func(in *Input) { in.Ops, in.Expect.Channels = nil, []string{"orders"} }},
		{"source offsets", Unknown, func(in *Input) { in.Ops = nil }},
		{"linearizable offsets", Unknown, func(in *Input) { in.Ops = nil }},
		{"divergence", Unknown, func(in *Input) { in.noFinal() }},
		{"divergence", LeftOut, func(in *Input) { in.noFinal(); in.Expect.Trimmed = true }},
		{"ledger", Unknown, func(in *Input) { in.Final.Ledgers = map[string]map[string]client.Ledger{"n1": {}} }},
		{"ledger", Unknown, func(in *Input) { delete(in.Final.Ledgers, "n2") }},
		{"ledger", Unknown, func(in *Input) { delete(in.Final.Ledgers["n2"], "offsets") }},
	}
	for _, c := range cases {
		t.Run(c.check+" "+string(c.want), func(t *testing.T) {
			in := good()
			c.plant(&in)
			for _, r := range Judge(in).Checks {
				if r.Name == c.check {
					require.Equal(t, c.want, r.Status, "%v %s", r.Violations, r.Why)
				}
			}
		})
	}
}

// noFinal empties the final read of every channel on every node.
func (in *Input) noFinal() {
	for _, channel := range in.Expect.Channels {
		in.final("", channel, func([]history.Seen) []history.Seen { return nil })
	}
}

// A full disk on one node drops the events below one index. Later events are judged as usual.
func TestDroppedEventsAreJudgedByPosition(t *testing.T) {
	yielded := func(change func(*Input)) Summary {
		in := good()
		for _, node := range []string{"n1", "n2"} {
			in.final(node, "orders", func(s []history.Seen) []history.Seen { return s[2:] }) // 4.0 and 5.0 are not readable any more
			l := *in.Logs[node]
			l.Entries = append(slices.Clone(l.Entries), oracle.Entry{Index: 17, Commands: []oracle.Command{{Yield: 6}}})
			in.Logs[node] = &l
		}
		in.Observations[0].Commit = 17
		change(&in)
		return Judge(in)
	}
	v := yielded(func(*Input) {})
	require.Equal(t, Pass, v.Status, v.Why)
	says := func(v Summary, check string) string {
		for _, r := range v.Checks {
			if r.Name == check {
				return fmt.Sprint(r.Violations)
			}
		}
		return ""
	}
	v = yielded(func(in *Input) { in.Attempts = in.Attempts[2:] }) // the first, which no reader saw, reached neither hook nor strict
	require.Contains(t, says(v, "deliveries"), "w1-1 at 4.0 is neither")
	v = yielded(func(in *Input) {
		in.add("t1", history.Op{F: history.Tail, Channel: "orders"}, history.OK, history.Op{Seen: []history.Seen{{Source: "/jepsen/w9", ID: "w9-1", Position: "8.1"}}})
	})
	require.Contains(t, says(v, "positions"), "w9-1 at 8.1 was shown to t1 as committed and is gone")
	v = yielded(func(in *Input) { in.final("", "offsets", func(s []history.Seen) []history.Seen { return s[1:] }) })
	require.Contains(t, says(v, "source offsets"), "gap or duplicate")
	v = yielded(func(in *Input) {
		l := in.Final.Ledgers["n2"]["orders"]
		l.Accepted = 9
		in.Final.Ledgers["n2"]["orders"] = l
	})
	require.Contains(t, says(v, "ledger"), "9 accepted on channel orders, 10 are stored")
	v = yielded(func(in *Input) {
		for i := range in.Final.Files {
			in.Final.Files[i].Events = in.Final.Files[i].Events[1:]
		}
	})
	require.Contains(t, says(v, "files"), "w1-1 at 4.0 is in no file")

	v = yielded(func(in *Input) { in.Observations[0].Commit = 16 }) // an uncommitted proposal drops nothing
	require.Contains(t, says(v, "set"), "lost (prefix)")
}

func TestADeadLetterNeedsNoRecordIfItWasReplayedAfterTheListing(t *testing.T) {
	const listed = 10 * skew
	for _, replay := range []struct {
		at     int64
		status int
		want   Status
	}{{listed + 1, 200, Pass}, {listed + 1, 500, Fail}, {listed - 2*skew, 200, Fail}} {
		in := good()
		in.Final.ListedAt, in.Final.DeadRecords = listed, nil
		in.Attempts = append(in.Attempts, destination.Attempt{
			At:        replay.at,
			Emitter:   "strict",
			Batch:     "dw1-4",
			WebhookID: "gw1-4",
			Events:    []string{"/jepsen/w1 w1-4"},
			Status:    replay.status,
		})
		require.Equal(t, replay.want, Judge(in).Status, "%+v", replay)
	}
}

func TestWorkersThatEmptyAQueueAfterTheRunDoNotMakeItInvalid(t *testing.T) {
	in := good()
	in.add("worker", history.Op{F: history.Receive, Channel: "queue-plain"}, history.OK, history.Op{})
	in.Ops[len(in.Ops)-1].T += 1000 * in.Ops[len(in.Ops)-1].T
	v := Judge(in)
	require.Equal(t, vacuityName, v.Checks[len(v.Checks)-1].Name)
	require.Empty(t, v.Checks[len(v.Checks)-1].Violations)
}
