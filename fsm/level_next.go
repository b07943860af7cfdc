//go:build nextlevel

package fsm

import "penstock/internal/spec"

// FeatureLevel is one too high with the build tag nextlevel. A test uses such a binary as the next release, to see how this
// one will treat it. Never run it on real data: no release can read a cluster that has reached this level.
const FeatureLevel = releaseLevel + 1

func init() {
	features = append(features, feature{
		level: FeatureLevel,
		name:  "the type next-level",
		value: func(c *spec.Channel) bool { return c.Type == "next-level" },
	})
}
