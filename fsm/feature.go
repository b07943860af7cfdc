package fsm

import (
	"fmt"
	"slices"

	"penstock/fsm/command"
	"penstock/internal/spec"
)

// The feature levels. A rule that differs between them tests state.feature, so that every release applies an entry as
// the release that committed it did.
const (
	firstLevel  = 1 // of 0.3.0, and of an empty state; it needs no gate
	secondLevel = 2 // of 0.4.0
)

// releaseLevel is the FeatureLevel of this release.
const releaseLevel = secondLevel

// features lists the additions to the spec since firstLevel (docs/internals/design/membership.md#versions-and-feature-levels). A
// new command has its level in commands.go. A released line never changes, because every version must apply an old log
// in the same way.
//
// The state has no lines of its own. Only a feature may write a new table or row format, so the
// state stays readable for older versions until the level rises.
var features = []feature{
	{level: secondLevel, name: "inbound.query", key: "inbound.query"},
	{level: secondLevel, name: "accept_warnings=" + spec.WarningMissingSecrets, value: func(c *spec.Channel) bool { return c.Accepts(spec.WarningMissingSecrets) }},
	{level: secondLevel, name: "accept_warnings=" + spec.WarningOddTypes, value: func(c *spec.Channel) bool { return c.Accepts(spec.WarningOddTypes) }},
	{level: secondLevel, name: "emitters.accept_warnings=" + spec.WarningOddTypes, value: func(c *spec.Channel) bool {
		return slices.ContainsFunc(c.Emitters, func(e spec.Emitter) bool { return e.Accepts(spec.WarningOddTypes) })
	}},
	{level: secondLevel, name: "an emitter's keys", key: "emitters.keys"},
	{level: secondLevel, name: "emitters.accept_warnings=" + spec.WarningOriginalRedrive, value: func(c *spec.Channel) bool {
		return slices.ContainsFunc(c.Emitters, func(e spec.Emitter) bool { return e.Accepts(spec.WarningOriginalRedrive) })
	}},
}

// feature is an addition that requires a feature level. A spec feature sets exactly one of key and value, and a command
// sets neither.
type feature struct {
	level uint64
	name  string // for the operator

	key   string                   // a new key of the stored spec, which must be omitted when it is not set
	value func(*spec.Channel) bool // a new value of an old key; older versions store it but cannot act on it
}

func (f feature) rejection(level uint64) error {
	return fmt.Errorf("%s needs feature level %d, but the cluster is at level %d", f.name, f.level, level)
}

// CheckEnabled returns an error if an encoded command uses a feature above the cluster's level. The level never
// falls, so a command that passes stays valid. For events, it takes no lock and allocates nothing.
func (m *Machine) CheckEnabled(b []byte) error {
	kind, _, err := command.Split(b)
	if err != nil {
		return err
	}

	if f := commands[kind].needs; f.level > 0 {
		if level := m.Feature(); level < f.level {
			return f.rejection(level)
		}
	}

	if kind != command.KindChannelPut && kind != command.KindCheckedPut {
		return nil
	}
	level := m.Feature()
	for _, f := range features {
		if level < f.level && f.usedByPut(b) {
			return f.rejection(level)
		}
	}
	return nil
}

// Allows reports whether the cluster's feature level allows a kind of command. Once true, that stays so.
func (m *Machine) Allows(kind command.Kind) bool { return m.Feature() >= commands[kind].needs.level }

// usedByPut reports whether an encoded ChannelPut uses the feature. It leaves malformed input to Apply.
func (f feature) usedByPut(b []byte) bool {
	c, err := command.Decode(b)
	if err != nil {
		return false
	}

	if checked, ok := c.(command.CheckedPut); ok {
		c = checked.Put
	}

	stored := c.(command.ChannelPut).Spec
	if f.value == nil {
		return f.key != "" && spec.HasKey(stored, f.key)
	}

	channel, err := spec.ParseJSON(stored)
	return err == nil && f.value(&channel)
}

// parseSpec rejects the keys above the cluster's level, as an older node does. Apply cannot rely on CheckEnabled,
// because an older leader may have committed the spec.
func (s *state) parseSpec(stored []byte) (spec.Channel, error) {
	for _, f := range features {
		if f.key != "" && s.feature < f.level && spec.HasKey(stored, f.key) {
			return spec.Channel{}, f.rejection(s.feature)
		}
	}
	return spec.ParseJSON(stored)
}

// raiseFeature raises the feature level. A level unknown to this binary is a fatal error.
func (s *state) raiseFeature(f command.Feature) (command.PlainResult, error) {
	if err := checkFeature(f); err != nil {
		return command.PlainResult{}, err
	}

	if s.feature < secondLevel && f.Level >= secondLevel {
		s.beginRememberingDiscards()
		s.rememberUpgrade()
		s.openFirstTimeline()
	}
	if before := s.feature; f.Level > before {
		s.feature = f.Level
		s.markDirty(rowFeature)
		for _, c := range s.order {
			s.beginParking(c, parkingOf(&c.spec, before))
		}
	}
	return command.PlainResult{Status: command.OK}, nil
}

// rememberUpgrade notes where the events of level 1 end, if there are any.
func (s *state) rememberUpgrade() {
	if slices.ContainsFunc(s.order, func(c *channel) bool { return c.seq > 0 }) {
		s.upgradeIndex = s.entry.index
		s.markDirty(rowUpgrade)
	}
}

// PredatesLevel2 reports whether the events of a log entry were accepted below level 2. The answer for an applied entry never
// changes, so a rule that goes by it treats an event alike on every node and in every attempt, even while the level rises.
func (m *Machine) PredatesLevel2(index uint64) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.predatesLevel2(index)
}

func (s *state) predatesLevel2(index uint64) bool {
	return s.feature < secondLevel || index < s.upgradeIndex
}

// HashesKeys reports whether every node knows the spec key keys, so that new emitters may get it by default.
func (m *Machine) HashesKeys() bool { return m.Feature() >= secondLevel }

// RecordsParked reports whether every node knows the records of parked events and the file of noted replays, so that owners
// may write them.
func (m *Machine) RecordsParked() bool { return m.Feature() >= secondLevel }

// RespondsInBinary reports whether every node can send lists of delayed batches and records of dead letters without JSON.
func (m *Machine) RespondsInBinary() bool { return m.Feature() >= secondLevel }

// AdmitsByPrefix reports whether every node reads order.* in a channel's own types as a prefix.
func (m *Machine) AdmitsByPrefix() bool { return m.Feature() >= secondLevel }

// ReadsGeneratedSchemas reports whether every node compiles schemas with bundled files and with ECMAScript's patterns. An older
// one would reject all events of such a channel.
func (m *Machine) ReadsGeneratedSchemas() bool { return m.Feature() >= secondLevel }

// EnforcesRetention reports whether every node turns the retention that an SQS client sets into expire_after. An older one would
// confirm a longer retention, and leave the shorter one in force.
func (m *Machine) EnforcesRetention() bool { return m.Feature() >= secondLevel }

// Feature returns the feature level of the cluster.
func (m *Machine) Feature() uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.feature
}
