// Prints the API of the Go package in a directory as Markdown. The standard library does the work:
// go/doc is also what `go doc` uses.
package main

import (
	"bytes"
	"fmt"
	"go/ast"
	"go/doc"
	"go/doc/comment"
	"go/format"
	"go/parser"
	"go/printer"
	"go/token"
	"log"
	"os"
	"path/filepath"
	"strings"
)

type page struct {
	positions *token.FileSet
	api       *doc.Package
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func (p page) text(text string) {
	markdown := p.api.Printer()
	markdown.HeadingLevel = 2
	markdown.HeadingID = func(*comment.Heading) string { return "" }
	markdown.DocLinkBaseURL = "https://pkg.go.dev"
	fmt.Printf("%s\n", markdown.Markdown(p.api.Parser().Parse(text)))
}

func (p page) source(node any) string {
	var source bytes.Buffer
	if err := format.Node(&source, p.positions, node); err != nil {
		log.Fatal(err)
	}
	return source.String()
}

func (p page) declaration(node ast.Decl, text string, examples []*doc.Example) {
	fmt.Printf("```go\n%s\n```\n\n", p.source(node))
	p.text(text)
	p.examples(examples)
}

func (p page) examples(examples []*doc.Example) {
	for _, example := range examples {
		body := p.source(&printer.CommentedNode{Node: example.Code, Comments: example.Comments})
		if _, isBlock := example.Code.(*ast.BlockStmt); isBlock {
			body = strings.TrimSpace(strings.ReplaceAll(body[1:len(body)-1], "\n\t", "\n"))
		}
		p.text("Example: " + example.Doc)
		fmt.Printf("```go\n%s\n```\n\n", body)
	}
}

// anchor prints the target of links such as [Client.Get] in comments.
func anchor(name string) {
	fmt.Printf("<div id=%q></div>\n\n", name)
}

func (p page) values(values []*doc.Value) {
	for _, value := range values {
		for _, name := range value.Names {
			anchor(name)
		}
		p.declaration(value.Decl, value.Doc, nil)
	}
}

func (p page) functions(prefix string, functions []*doc.Func) {
	for _, function := range functions {
		anchor(prefix + function.Name)
		fmt.Printf("### %s%s\n\n", prefix, function.Name)
		p.declaration(function.Decl, function.Doc, function.Examples)
	}
}

func main() {
	directory, positions := os.Args[1], token.NewFileSet()
	var files []*ast.File
	for _, name := range must(filepath.Glob(filepath.Join(directory, "*.go"))) {
		files = append(files, must(parser.ParseFile(positions, name, nil, parser.ParseComments)))
	}
	api := must(doc.NewFromFiles(positions, files, "github.com/quorate/quorate/"+directory))
	p := page{positions, api}

	fmt.Printf("# Go: package %s\n\n```go\nimport %q\n```\n\n", api.Name, api.ImportPath)
	p.text(api.Doc)
	p.examples(api.Examples)
	if len(api.Consts)+len(api.Vars) > 0 {
		fmt.Print("## Constants and variables\n\n")
		p.values(append(api.Consts, api.Vars...))
	}
	if len(api.Funcs) > 0 {
		fmt.Print("## Functions\n\n")
		p.functions("", api.Funcs)
	}
	for _, kind := range api.Types {
		anchor(kind.Name)
		fmt.Printf("## %s\n\n", kind.Name)
		ast.Inspect(kind.Decl, func(node ast.Node) bool {
			field, isField := node.(*ast.Field)
			if isField {
				for _, name := range field.Names {
					anchor(kind.Name + "." + name.Name)
				}
			}
			return !isField
		})
		p.declaration(kind.Decl, kind.Doc, kind.Examples)
		p.values(append(kind.Consts, kind.Vars...))
		p.functions("", kind.Funcs)
		p.functions(kind.Name+".", kind.Methods)
	}
}
