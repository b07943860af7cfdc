package storage

import (
	"fmt"

	"github.com/hashicorp/raft"

	"penstock/cluster/rescue"
	"penstock/fsm"
	"penstock/fsm/command"
)

// planRecover plans a recovery. An unapplied entry unknown to this version would stop the recovered node at its
// first start. The log is cut there only if the operator names exactly this entry. Otherwise the plan reports the
// entry, and this version cannot recover the node.
func (s *Storage) planRecover(opts RecoverOptions) (*rescue.Recovery, error) {
	cfg := s.recoverConfig()
	plan, err := rescue.Plan(cfg, repairableLog{s.WAL}, s.StateMachine())
	if err != nil {
		return nil, err
	}

	unknown, err := s.firstUnknown(plan)
	if err != nil {
		return nil, err
	}
	switch {
	case opts.CutUnknown == 0:
		plan.Unknown = unknown
		return plan, nil
	case unknown == nil:
		return nil, fmt.Errorf("this version knows every entry of the log: there is nothing to cut at %d", opts.CutUnknown)
	case unknown.Index != opts.CutUnknown:
		return nil, fmt.Errorf("the first entry that this version does not know is %d, not %d", unknown.Index, opts.CutUnknown)
	}

	cfg.Unknown = unknown
	return rescue.Plan(cfg, repairableLog{s.WAL}, s.StateMachine())
}

// firstUnknown returns the first unapplied entry that this version cannot apply, or nil if there is none.
func (s *Storage) firstUnknown(plan *rescue.Recovery) (*rescue.UnknownEntry, error) {
	end := plan.LastIndex
	if plan.CutAt > 0 {
		end = min(end, plan.CutAt-1)
	}

	for i := plan.State + 1; i <= end; i++ {
		var e raft.Log
		if err := s.WAL.GetLog(i, &e); err != nil {
			return nil, fmt.Errorf("read entry %d: %w", i, err)
		}
		if e.Type != raft.LogCommand {
			continue
		}
		if err := fsm.CheckEntry(e.Data); err != nil {
			return &rescue.UnknownEntry{Index: i, Why: err.Error()}, nil
		}
	}
	return nil, nil
}

func unknownEntry(u *rescue.UnknownEntry) error {
	return fmt.Errorf("entry %d: %w (%s); nothing was changed. Recover with the version that wrote it; if there is none, --cut-unknown %d gives up that entry and all later ones",
		u.Index, command.ErrUnknown, u.Why, u.Index)
}
