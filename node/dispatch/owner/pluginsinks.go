package owner

import (
	"encoding/hex"
	"errors"
	"time"

	"penstock/emit"
	"penstock/emit/factory"
	"penstock/emit/pluginsink"
	"penstock/fsm"
	"penstock/internal/pluginhost"
	"penstock/internal/spec"
	"penstock/plugin"
)

// PluginSinks implements factory.PluginSinks. It gives each sink its identity from the replicated state.
type PluginSinks struct {
	Host    *pluginhost.Host
	Machine *fsm.Machine
	Lease   emit.Lease
	// Scan is the node's dead_letter.scan.
	Scan time.Duration
}

// Open returns a sink for the destination of e, with the sender's marks and epoch.
func (s PluginSinks) Open(e spec.Emitter, sender factory.Sender) (emit.Sink, error) {
	info, ok := s.Machine.Emitter(sender.EmitterRef)
	first, _ := s.Machine.ChannelByIndex(sender.ChannelIndex)
	if !ok {
		return nil, errors.New("the emitter was removed")
	}

	history := s.Machine.HistoryID()
	return pluginsink.New(s.Host, pluginsink.Config{
		Emitter: e,
		Scan:    s.Scan,
		MaySend: func() bool { return s.maySend(sender) },
		Instance: &plugin.Instance{
			Role:       plugin.RoleSink,
			ClusterId:  hex.EncodeToString(history[:]),
			Channel:    info.Channel,
			Name:       e.Name,
			Generation: sender.EmitterIndex,
			Epoch:      s.Machine.PluginEpoch(sender.EmitterRef, sender.Epoch),
		},
		Channel: func() spec.Channel {
			if now, ok := s.Machine.ChannelByIndex(sender.ChannelIndex); ok {
				return now.Spec
			}
			return first.Spec
		},
		Calendar:     s.Machine.Calendar,
		SettledBelow: func() uint64 { return s.Machine.SettledBelow(sender.EmitterRef) },
		Marks:        func() pluginsink.Marks { return s.Machine.Marks(sender.ChannelIndex) },
	}), nil
}

// maySend reports whether an attempt may proceed after it has waited for its plugin.
func (s PluginSinks) maySend(sender factory.Sender) bool {
	return s.Lease.Valid() && !fenced(s.Machine, sender.EmitterRef, sender.Epoch)
}
