package api

import (
	"fmt"
	"slices"

	"penstock/fsm"
	"penstock/internal/spec"
)

// checkBypasses refuses a change that lets data get past a transform in a new way. That includes a transform of another
// channel, whose queue redrives to one of want.
func (a *backend) checkBypasses(have fsm.ChannelInfo, want *spec.Channel) *problem {
	if err := want.CheckKeysKept(&have.Spec); err != nil {
		return specConflict(err.Error())
	}

	before, after := []*spec.Channel{&have.Spec}, []*spec.Channel{want}
	if want.HasQueue() {
		for _, other := range a.machine.Channels() {
			if other.Name != want.Name && other.Spec.HasQueue() {
				before, after = append(before, &other.Spec), append(after, &other.Spec)
			}
		}
	}

	// Below level 2 no spec can accept a bypass, so a transform that already has one must stay open to corrections.
	canAccept := a.machine.HashesKeys()
	existing := spec.BypassesAmong(before)
	for _, b := range spec.BypassesAmong(after) {
		isSame := func(old spec.Bypass) bool {
			return old.Channel == b.Channel && old.Emitter == b.Emitter && old.Redrive == b.Redrive && (old.Settings == b.Settings || !canAccept)
		}
		if slices.ContainsFunc(existing, isSame) {
			continue
		}

		why := fmt.Sprintf("the transform of %s/%s would be bypassed: %s; %s", b.Channel, b.Emitter, b.Cause(), b.Remedy())
		if !canAccept {
			why += "; keys and " + spec.WarningOriginalRedrive + " need feature level 2, so finish the upgrade first"
		}
		return specConflict(why)
	}
	return nil
}
