//go:build !nextlevel

package fsm

// FeatureLevel is the highest feature level this binary knows. All features of one release share a level.
const FeatureLevel = releaseLevel
