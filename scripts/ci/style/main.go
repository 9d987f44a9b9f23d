// Command style checks the rules of layout that golangci-lint cannot express:
//
//   - A line has at most 120 columns, with a tab as four. A line with a long string is exempt, so that a message stays
//     in one piece and a search finds it.
//   - A statement assigns one value, unless a later value reads an earlier target, as in a swap.
//   - An && within an || has parentheses.
//
// Its arguments are Go files. It skips generated ones, prints each violation, and exits with status 1 if there is any.
package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"log"
	"os"
	"strings"
	"unicode/utf8"
)

const (
	maxColumns = 120
	longString = 60 // bytes
)

func main() {
	status := 0

	for _, path := range os.Args[1:] {
		source, err := os.ReadFile(path)
		if err != nil {
			log.Fatal(err)
		}

		for _, violation := range check(path, string(source)) {
			fmt.Println(violation)
			status = 1
		}
	}

	os.Exit(status)
}

// check returns the violations in a file, or its syntax error.
func check(path, source string) (violations []string) {
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, path, source, parser.ParseComments|parser.SkipObjectResolution)
	if err != nil {
		return []string{err.Error()}
	}

	if ast.IsGenerated(file) {
		return nil
	}

	lineOf := files.File(file.Pos()).Line
	report := func(line int, advice string) {
		violations = append(violations, fmt.Sprintf("%s:%d: %s", path, line, advice))
	}
	hasLongString := map[int]bool{}

	for node := range ast.Preorder(file) {
		for _, statement := range statements(node) {
			if isParallelAssignment(statement) {
				report(lineOf(statement.Pos()), "write one assignment per statement")
			}
		}

		if or, ok := node.(*ast.BinaryExpr); ok && (isAnd(or.X) || isAnd(or.Y)) && or.Op == token.LOR {
			report(lineOf(or.OpPos), "put && within || in parentheses, or name the condition")
		}

		if literal, ok := node.(*ast.BasicLit); ok && len(literal.Value) >= longString {
			for line := lineOf(literal.Pos()); line <= lineOf(literal.End()); line++ {
				hasLongString[line] = true
			}
		}
	}

	for i, line := range strings.Split(source, "\n") {
		// The spaces with which gofmt aligns a table do not count, because the author has no say in them.
		text := strings.Join(strings.Fields(line), " ")
		columns := 4*strings.Count(line, "\t") + utf8.RuneCountInString(text)
		if columns > maxColumns && !hasLongString[i+1] {
			report(i+1, fmt.Sprintf("wrap this line at %d columns", maxColumns))
		}
	}

	return violations
}

// statements returns the statements of a block or a case. The header of an if or a for has room for only one statement,
// so it may assign several values.
func statements(node ast.Node) []ast.Stmt {
	switch node := node.(type) {
	case *ast.BlockStmt:
		return node.List
	case *ast.CaseClause:
		return node.Body
	case *ast.CommClause:
		return node.Body
	}

	return nil
}

// isParallelAssignment reports whether a statement assigns several values, of which none reads an earlier target.
func isParallelAssignment(statement ast.Stmt) bool {
	assignment, ok := statement.(*ast.AssignStmt)
	if !ok || len(assignment.Rhs) == 1 {
		return false
	}

	targets := map[string]bool{}

	for i, value := range assignment.Rhs {
		for node := range ast.Preorder(value) {
			if operand, ok := node.(ast.Expr); ok && targets[types.ExprString(operand)] {
				return false
			}
		}

		targets[types.ExprString(assignment.Lhs[i])] = true
	}

	return true
}

func isAnd(e ast.Expr) bool {
	binary, ok := e.(*ast.BinaryExpr)
	return ok && binary.Op == token.LAND
}
