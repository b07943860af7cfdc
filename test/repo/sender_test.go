package repo

import (
	"go/ast"
	"go/types"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// A second caller would bypass the lease check, the throttle, the chaos points and the metrics.
func TestOnlyTheTargetCallsASink(t *testing.T) {
	var callers []string
	for _, s := range sources(t) {
		if s.test || under(s.dir, "emit/sink/sinktest", "connect", "internal/tool/conformance") { // the last two call the sinks of plugins
			continue
		}
		ast.Inspect(s.file, func(n ast.Node) bool {
			if use, ok := n.(*ast.SelectorExpr); ok && use.Sel.Name == "Deliver" && !isPluginClient(use.X) {
				callers = append(callers, s.path)
			}
			return true
		})
	}

	// The others are themselves sinks. They only pass the target's call on, with transformed data, within a span, or to
	// recover from a panic.
	require.Equal(t, []string{
		"emit/factory/panics.go", "emit/factory/postpone.go", "emit/factory/transform.go", "emit/target/target.go", "node/tracing/attempt.go",
	}, callers)
}

// isPluginClient recognises the gRPC client of a plugin, whose method is also named Deliver.
func isPluginClient(x ast.Expr) bool {
	return strings.HasPrefix(types.ExprString(x), "pluginv1.NewSinkClient(")
}

// A third sender would need a third order of keys and a third budget. A trial sends no event of the log.
func TestOnlyARunAndAReplayAskForPermits(t *testing.T) {
	var askers []string
	for _, s := range sources(t) {
		if !s.test && strings.Contains(s.text, "target.Request{") {
			askers = append(askers, s.path)
		}
	}
	require.Equal(t, []string{"emit/chooser.go", "emit/factory/trial.go", "emit/replay/replay.go", "emit/urgent.go"}, askers)
}
