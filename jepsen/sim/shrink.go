package main

import (
	"maps"
	"os"
	"slices"
	"strings"
	"time"
)

// tries is how often shrink plays a smaller plan before it believes that the failure is gone. Any change to a plan
// reorders its goroutines, so each try has another schedule.
const tries = 2

// shrink removes steps, channels, features and smaller limits from a failed plan for as long as the same check breaks,
// until the time is up. play returns false if it could not play a plan. Only the directory of the smallest failure stays,
// beside the first one's.
func shrink(first failure, until time.Time, play func(plan) (failure, bool)) failure {
	best := first
	breaks := func(p plan) bool {
		for try := 0; try < tries && time.Now().Before(until); try++ {
			f, ok := play(p)
			if ok && f.Broken == first.Broken {
				f, best = best, f
				defer removeUnless(f.dir, first.dir)
				return true
			}
			removeUnless(f.dir, first.dir)
			p.Schedule++
		}
		return false
	}

	// The limits go first, because a failure that needs one of them is mostly explained by its name.
	removeParts(func() int { return len(best.plan.Limits) }, func(from, to int) bool {
		p := best.plan
		p.Limits = maps.Clone(p.Limits)
		for _, name := range slices.Sorted(maps.Keys(p.Limits))[from:to] {
			delete(p.Limits, name)
		}
		return breaks(p)
	})
	removeParts(func() int { return len(best.plan.Steps) }, func(from, to int) bool {
		p := best.plan
		p.Steps = slices.Delete(slices.Clone(p.Steps), from, to)
		return breaks(p)
	})

	// Each successful call of breaks replaces best, so repeat until no simpler plan fails.
	for slices.ContainsFunc(simpler(best.plan), breaks) {
	}

	return best
}

// removeParts tries to remove all items of a list, then each half, and so on down to single items. tryRemove reports whether
// it has removed the items from..to-1.
func removeParts(length func() int, tryRemove func(from, to int) bool) {
	for size := length(); size > 0; size /= 2 {
		for at := 0; at < length(); {
			if !tryRemove(at, min(at+size, length())) {
				at += size
			}
		}
	}
}

func removeUnless(dir, kept string) {
	if dir != kept {
		_ = os.RemoveAll(dir) // it only takes space
	}
}

// simpler returns the plans that lack one feature, or one channel or emitter that no step needs.
func simpler(p plan) (all []plan) {
	for _, flag := range []func(*plan) *bool{
		func(p *plan) *bool { return &p.Offsets },
		func(p *plan) *bool { return &p.Timed },
		func(p *plan) *bool { return &p.Flood },
		func(p *plan) *bool { return &p.Tight },
		func(p *plan) *bool { return &p.Queues },
		func(p *plan) *bool { return &p.Reminders },
		func(p *plan) *bool { return &p.Distant },
	} {
		if q := p; *flag(&q) {
			*flag(&q) = false
			all = append(all, q)
		}
	}

	needed := func(name string) bool {
		return slices.ContainsFunc(p.Steps, func(s step) bool { return strings.HasPrefix(s.Target, name) && s.Target != "all" })
	}
	for i, c := range p.Channels {
		if q := p; len(p.Channels) > 1 && !needed(c.Name) {
			q.Channels = slices.Delete(slices.Clone(p.Channels), i, i+1)
			all = append(all, q)
		}
		for j, e := range c.Emitters {
			if q := p; len(c.Emitters) > 1 && !needed(e.Name) {
				q.Channels = slices.Clone(p.Channels)
				q.Channels[i].Emitters = slices.Delete(slices.Clone(c.Emitters), j, j+1)
				all = append(all, q)
			}
		}
	}
	return all
}
