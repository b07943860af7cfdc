package filter

import (
	"errors"
	"fmt"
	"sync"

	"cel.dev/cel-go/cel"
	celast "cel.dev/cel-go/common/ast"
	"cel.dev/cel-go/common/overloads"
	"cel.dev/cel-go/common/types"
	"cel.dev/cel-go/interpreter"

	"penstock/internal/spec"
)

// MaxCost limits one evaluation, in CEL's units: about one for each operation, and one for ten bytes of searched text.
const MaxCost = 100_000

// maxRegexProgram limits the instructions of a pattern, because CEL charges for a match only after it has ended.
const maxRegexProgram = 500

var environment = sync.OnceValues(func() (*cel.Env, error) {
	options := []cel.EnvOption{
		cel.Variable(varData, cel.DynType),
		cel.Variable(varExtensions, cel.MapType(cel.StringType, cel.StringType)),
		cel.CrossTypeNumericComparisons(true),
		cel.ParserExpressionSizeLimit(spec.MaxFilterBytes),
		cel.ParserRecursionLimit(32),
		cel.RegexProgramSizeLimit(maxRegexProgram),
		cel.ASTValidators(cel.ValidateRegexLiterals(), cel.ValidateTimestampLiterals(), cel.ValidateDurationLiterals()),
	}
	for name := range attributes {
		options = append(options, cel.Variable(name, cel.StringType))
	}
	return cel.NewEnv(options...)
})

// expression is a compiled expression of the Common Expression Language (https://cel.dev).
type expression struct{ program cel.Program }

func compileExpression(text string) (*expression, error) {
	env, err := environment()
	if err != nil {
		return nil, fmt.Errorf("set up CEL: %w", err)
	}
	ast, issues := env.Compile(text)
	if issues.Err() != nil {
		first := issues.Errors()[0]
		return nil, fmt.Errorf("%d:%d: %s; a filter reads data and attributes such as event.type",
			first.Location.Line(), first.Location.Column()+1, first.Message)
	}
	if t := ast.OutputType(); !t.IsExactType(cel.BoolType) && !t.IsExactType(cel.DynType) {
		return nil, fmt.Errorf("the result is of type %s; want true or false", t)
	}
	if err := checkPatterns(ast.NativeRep()); err != nil {
		return nil, err
	}
	program, err := env.Program(ast, cel.CostTracking(sizeCosts{}), cel.CostLimit(MaxCost), cel.EvalOptions(cel.OptOptimize))
	if err != nil {
		return nil, fmt.Errorf("prepare the expression: %w", err)
	}
	return &expression{program}, nil
}

// checkPatterns refuses computed patterns. The library would compile them at every call, and charge nothing for it.
func checkPatterns(ast *celast.AST) error {
	for _, call := range celast.MatchDescendants(celast.NavigateAST(ast), celast.FunctionMatcher(overloads.Matches)) {
		args := call.AsCall().Args()
		if pattern := args[len(args)-1]; pattern.Kind() != celast.LiteralKind {
			at := ast.SourceInfo().GetStartLocation(pattern.ID())
			return fmt.Errorf("%d:%d: the pattern of matches must be a literal", at.Line(), at.Column()+1)
		}
	}
	return nil
}

func (x *expression) evaluate(in *Input) (v Verdict, cost uint64) {
	value, details, err := x.program.Eval(activation{in})
	if _, stopped := errors.AsType[interpreter.EvalCancelledError](err); stopped {
		return TooCostly, MaxCost
	}
	if actual := details.ActualCost(); actual != nil {
		cost = *actual
	}
	switch value {
	case types.True:
		return Match, cost
	case types.False:
		return NoMatch, cost
	}
	return Failed, cost
}

// activation gives the library the variables of an Input.
type activation struct{ in *Input }

// ResolveName implements cel.Activation.
func (a activation) ResolveName(name string) (any, bool) { return a.in.variable(name) }

// Parent implements cel.Activation.
func (activation) Parent() cel.Activation { return nil }
