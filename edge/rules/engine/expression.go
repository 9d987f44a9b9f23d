package engine

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/expr-lang/expr/ast"
	"github.com/expr-lang/expr/builtin"
	"github.com/expr-lang/expr/checker"
	"github.com/expr-lang/expr/compiler"
	"github.com/expr-lang/expr/conf"
	"github.com/expr-lang/expr/file"
	"github.com/expr-lang/expr/parser"
	"github.com/expr-lang/expr/types"
	"github.com/expr-lang/expr/vm"
)

const (
	maxNodes  = 200
	maxSource = 4096 // bytes in an expression

	literalTooLarge = "integer literal is too large" // expr's message on 32-bit platforms
	literalAdvice   = "; write it with a decimal point or an exponent, such as 1.7e12"
)

// variables has the names that an expression can use, and their types.
var variables = types.Map{
	"value": types.Any, "text": types.String, "key": types.String, "properties": types.Any,
	"topic": types.String, "arrival": types.Float64, "event_time": types.Float64,
}

// expression is one compiled expression of a rule.
type expression struct {
	field     string // its configuration key
	code      *vm.Program
	variables []string    // those that it names
	paths     memberPaths // its uses of value
	temporary int         // strings or lists that it may build
	passNil   bool        // a function returns nil for a nil argument, instead of failing
	// boundUses counts the uses of value that can give the start or the end of a window: all but value.OTHER_NAME.
	boundUses int
}

// readsClock reports whether x, which may be nil, names a time of the message.
func (x *expression) readsClock() bool {
	return x != nil && (slices.Contains(x.variables, "arrival") || slices.Contains(x.variables, "event_time"))
}

// compileExpression compiles source. If its type is known, it must be one of want, unless want is empty.
func compileExpression(field, source string, want []reflect.Kind, passNil bool) (*expression, error) {
	x := &expression{field: field, passNil: passNil, paths: memberPaths{}}
	err := x.compile(source, want)
	if err == nil {
		return x, nil
	}

	offset := -1
	if located, ok := errors.AsType[*file.Error](err); ok {
		message := located.Message
		switch {
		case message == literalTooLarge:
			message += literalAdvice
		case strings.Contains(message, "exceeds maximum allowed nodes"):
			message = fmt.Sprintf("the expression has more than %d nodes; chain two rules instead", maxNodes)
		}

		offset = located.From
		err = errors.New(message)
	}

	return nil, &Error{Field: field, Offset: offset, Err: err}
}

func (x *expression) compile(source string, want []reflect.Kind) error {
	if len(source) > maxSource || !utf8.ValidString(source) {
		return fmt.Errorf("must be at most %d bytes of UTF-8 text", maxSource)
	}

	config := conf.New(variables)
	config.MaxNodes = maxNodes
	for name, f := range functions {
		config.Functions[name] = &builtin.Function{Name: name, Func: func(args ...any) (any, error) {
			result, err := f.call(args)
			if x.passNil && isMissing(err) {
				return nil, nil
			}

			if err != nil && !isInternal(name) {
				err = fmt.Errorf("%s: %w", name, err)
			}

			return result, err
		}}
	}

	tree, err := parser.ParseWithConfig(source, config)
	if err != nil {
		return err
	}

	ast.Walk(&tree.Node, x.paths)

	s := sandbox{expression: x}
	ast.Walk(&tree.Node, &s)
	if s.err != nil {
		return s.err
	}

	t, err := checker.Check(tree, config)
	if err != nil {
		return err
	}

	isKnown := t != nil && t.Kind() != reflect.Interface
	if isKnown && len(want) > 0 && !slices.Contains(want, t.Kind()) {
		return fmt.Errorf("expected %s, got %s", describeKind(want[0]), describeKind(t.Kind()))
	}

	ast.Walk(&tree.Node, loadPatcher{}) // after the check, which needs the types of the variables
	x.code, err = compiler.Compile(tree, config)

	return err
}

// sandbox visits a syntax tree. It refuses what could loop or let a payload use unbounded memory, and
// rewrites integer arithmetic, whose range depends on the platform, to float64.
type sandbox struct {
	*expression
	err *file.Error // the first refusal
}

func (s *sandbox) refuse(n ast.Node, format string, args ...any) {
	if s.err == nil {
		s.err = &file.Error{Location: n.Location(), Message: fmt.Sprintf(format, args...)}
	}
}

// Visit is called for the children of a node before the node. It may see a node twice: a < b < c shares b.
func (s *sandbox) Visit(node *ast.Node) {
	switch n := (*node).(type) {
	case *ast.NilNode, *ast.BoolNode, *ast.FloatNode, *ast.StringNode, *ast.ArrayNode, *ast.MapNode, *ast.PairNode,
		*ast.UnaryNode, *ast.ConditionalNode, *ast.ChainNode:
	case *ast.PredicateNode, *ast.PointerNode: // only in a BuiltinNode, which gives the better message
	case *ast.IntegerNode:
		if int64(n.Value) > math.MaxInt32 {
			s.refuse(n, literalTooLarge)
		}

		ast.Patch(node, &ast.FloatNode{Value: float64(n.Value)})
	case *ast.IdentifierNode:
		if n.Value == "$env" {
			s.refuse(n, "unknown name $env")
		} else if variables[n.Value] != nil && !slices.Contains(s.variables, n.Value) {
			s.variables = append(s.variables, n.Value)
		}

		if n.Value == "value" {
			s.boundUses++
		}
	case *ast.MemberNode:
		if selectsStatistic(n) {
			s.boundUses--
		}

		patchIndex(&n.Property)
	case *ast.SliceNode:
		patchIndex(&n.From)
		patchIndex(&n.To)
	case *ast.BinaryNode:
		s.visitOperator(node, n)
	case *ast.CallNode:
		if callee, ok := n.Callee.(*ast.IdentifierNode); ok {
			s.checkCall(n, callee.Value, len(n.Arguments))
		} else {
			s.refuse(n, "methods are not available; write f(x) instead of x.f()")
		}
	case *ast.BuiltinNode:
		s.refuseFunction(n, n.Name)
	default:
		s.refuse(n, "variables, sequences and byte literals are not available in rules")
	}
}

func (s *sandbox) visitOperator(node *ast.Node, n *ast.BinaryNode) {
	switch n.Operator {
	case "+":
		s.temporary++
	case "%":
		patchCall(node, "$mod", n.Left, n.Right)
	case "..":
		s.refuse(n, "ranges are not available in rules; write a <= x <= b")
	case "matches":
		if pattern, ok := n.Right.(*ast.StringNode); !ok {
			s.refuse(n.Right, "the pattern of matches must be a string literal")
		} else if _, err := regexp.Compile(pattern.Value); err != nil {
			s.refuse(n.Right, "%v", err)
		}
	}
}

// selectsStatistic reports whether n is a field of value, other than the start and the end of a window.
func selectsStatistic(n *ast.MemberNode) bool {
	variable, isVariable := n.Node.(*ast.IdentifierNode)
	field, isName := n.Property.(*ast.StringNode)
	if !isVariable || !isName {
		return false
	}

	return variable.Value == "value" && field.Value != "start" && field.Value != "end"
}

func (s *sandbox) checkCall(n ast.Node, name string, args int) {
	f, ok := functions[name]
	switch {
	case !ok:
		s.refuseFunction(n, name)
	case args < f.minArgs || args > f.maxArgs:
		s.refuse(n, "wrong number of arguments; write %s(%s)", name, f.parameters)
	case f.allocates:
		s.temporary++
	}
}

func (s *sandbox) refuseFunction(n ast.Node, name string) {
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(functions)), isInternal)
	s.refuse(n, "unknown function %s; rules have %s", name, strings.Join(names, ", "))
}

// patchIndex converts an index back to an integer at run time.
func patchIndex(node *ast.Node) {
	if _, isName := (*node).(*ast.StringNode); *node != nil && !isName {
		patchCall(node, "$index", *node)
	}
}

func patchCall(node *ast.Node, name string, args ...ast.Node) {
	ast.Patch(node, &ast.CallNode{Callee: &ast.IdentifierNode{Value: name}, Arguments: args})
}

// loadPatcher makes each variable a call of $load, so that it is computed only if the evaluation reaches it.
type loadPatcher struct{}

func (loadPatcher) Visit(node *ast.Node) {
	if n, ok := (*node).(*ast.IdentifierNode); ok && variables[n.Value] != nil {
		patchCall(node, "$load", n)
	}
}

// lazyVariable stands in the environment for a variable that is not computed yet.
type lazyVariable struct {
	scope *scope
	name  string
}

// load returns the value of a variable.
func load(args []any) (value any, err error) {
	v, ok := args[0].(lazyVariable)
	if !ok {
		return args[0], nil
	}

	value, v.scope.loadErr = v.scope.variable(v.name)
	if v.scope.loadErr == nil {
		v.scope.env[v.name] = value
	}

	return value, v.scope.loadErr
}

// scope evaluates expressions on one message. It computes a variable when an expression first reads
// it, so a payload is parsed at most once, and only if needed.
type scope struct {
	Message
	reads   members // the part of value that the expressions can read
	env     map[string]any
	vm      vm.VM
	loadErr error // why a variable could not be computed
}

func newScope(m Message) *scope {
	// The machine's budget limits by how many bytes concatenation can lengthen strings.
	return &scope{Message: m, env: map[string]any{}, vm: vm.VM{MemoryBudget: MaxPayload}}
}

// reset lets go of the message and of all that was computed from it.
func (s *scope) reset() {
	s.Message = Message{}
	s.loadErr = nil
	s.vm = vm.VM{MemoryBudget: MaxPayload}
	clear(s.env)
}

func (s *scope) variable(name string) (any, error) {
	isOfMessage := name != "topic" && name != "arrival"
	isPayload := name == "value" || name == "text"
	if isPayload || (s.Opaque && isOfMessage) {
		if err := s.checkPayload(); err != nil {
			return nil, err
		}
	}

	switch name {
	case "value":
		return decodeJSON(s.Payload, s.reads)
	case "text":
		return string(s.Payload), nil
	case "key":
		return s.Key, nil
	case "topic":
		return s.Topic, nil
	case "arrival":
		return float64(s.readingArrival()), nil
	case "event_time":
		return float64(s.EventTime), nil
	}

	properties := make(map[string]any, len(s.Properties)) // a missing property is then nil
	for name, value := range s.Properties {
		properties[name] = value
	}

	return properties, nil
}

// missingError is the failure of an expression that needs a value which is missing or null.
type missingError struct{ error }

func isMissing(err error) bool { return errors.As(err, new(missingError)) }

// describesNil reports whether a message of expr is about an operand that is nil. Its errors have no types.
func describesNil(message string) bool {
	return (strings.HasPrefix(message, "invalid operation: ") && strings.Contains(message, "<nil>")) ||
		(strings.HasPrefix(message, "cannot fetch ") && strings.HasSuffix(message, " from <nil>"))
}

// evaluate runs x in s and converts the result. An error is the reason for a rejection.
func evaluate[T any](s *scope, x *expression, convert func(any) (T, error)) (result T, err error) {
	for _, name := range x.variables {
		if _, ok := s.env[name]; !ok {
			s.env[name] = lazyVariable{s, name}
		}
	}

	value, err := s.vm.Run(x.code, s.env)
	if s.loadErr != nil {
		return result, s.loadErr
	}

	if located, ok := errors.AsType[*file.Error](err); ok {
		message := strings.ReplaceAll(located.Message, fmt.Sprintf("%T", hugeNumber{}),
			"a number above 2^53 (float() rounds it)")
		err = fmt.Errorf("%s: %.200s (%d:%d)", x.field, message, located.Line, located.Column+1)
		if isMissing(located) || describesNil(message) {
			err = missingError{err}
		}

		return result, err
	}

	if err == nil {
		result, err = convert(value)
	}

	if err != nil {
		return result, fmt.Errorf("%s: %w", x.field, err)
	}

	return result, nil
}
