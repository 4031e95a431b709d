package admin

import (
	"bytes"
	"encoding"
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"mailraft/admin/api"
	"mailraft/cluster/enroll"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
	"mailraft/internal/structure"
)

var rewrite = flag.Bool("rewrite", false, "write docs/reference/openapi.json")

const openAPIPath = "../docs/reference/openapi.json"

// docs/reference/openapi.json is generated from the route table, the API types
// and their comments.
func TestOpenAPIDocument(t *testing.T) {
	g := generator{t: t, schemas: object{}, names: map[reflect.Type]string{}, comments: map[string]map[string]string{}}
	paths := object{}
	for _, r := range documentedRoutes() {
		method, path, _ := strings.Cut(r.pattern, " ")
		operations, _ := paths[path].(object)
		if operations == nil {
			operations = object{}
			paths[path] = operations
		}
		operations[strings.ToLower(method)] = g.operation(&r, method, path)
	}
	problem := object{"type": "object", "required": []string{"error"}, "properties": object{"error": g.schema(reflect.TypeFor[api.Problem]())}}
	responses := object{}
	for status, text := range errorDocs {
		responses[errorName(status)] = object{"description": text, "content": object{"application/json": object{"schema": problem}}}
	}
	parameters := object{}
	for name, text := range parameterDocs {
		schema := parameterTypes[name]
		if schema == nil {
			schema = object{"type": "string"}
		}
		parameters[name] = object{"name": name, "in": "query", "description": text, "schema": schema}
	}
	text := formatJSON(t, object{
		"openapi": "3.1.0",
		"info":    object{"title": "mailraft", "version": "v1", "description": apiDoc},
		"servers": []object{{"url": "http://localhost", "description": "A member's Unix socket"}},
		"paths":   paths,
		"components": object{"schemas": g.schemas, "parameters": parameters, "responses": responses,
			"securitySchemes": object{"certificate": object{"type": "mutualTLS", "description": certificateDoc}}},
	}, "") + "\n"
	old, err := os.ReadFile(openAPIPath)
	if err == nil && string(old) == text {
		return
	}
	if !*rewrite {
		t.Fatalf("%s is out of date; run: go test ./admin -run TestOpenAPIDocument -rewrite", openAPIPath)
	}
	if err := os.WriteFile(openAPIPath, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
}

const (
	apiDoc = "Monitor and manage a mailraft cluster, which the API calls a boundary. You can send requests to any member. " +
		"No certificate is needed on the Unix socket: " +
		"`curl --unix-socket /var/lib/mailraft/mailraft.sock http://localhost/v1/status`. " +
		"Responses may gain new fields, but existing fields are never removed. " +
		"POST requests with unknown fields or query parameters are rejected. " +
		"All requests that make changes accept `dry_run`. " +
		"Requests are logged under the name in the client certificate or, without one, the `Mailraft-Administrator` header. " +
		"A client acting on behalf of a user can identify that user in the `Mailraft-User` header."
	certificateDoc = "Connections to the cluster port require a client certificate, which you can get with `mailraft boundary enroll`. " +
		"The `client` role allows all requests, while `reader` allows only those that list it. " +
		"For the `helpdesk` role, `op` must be `retry`, and a resubmit request must set `recipient` to a single user's mailbox. " +
		"The only other fields it may set are `sender`, `message_id`, `start`, `end` and `again`."
)

// documentedRoutes returns the server's routes, plus the one that only Remote serves.
func documentedRoutes() []route {
	return append(slices.Clone(routes), route{pattern: "POST " + api.PathRenew, request: enroll.RenewRequest{}, response: enroll.Renewal{}})
}

// errorDocs describes the API's errors by HTTP status.
var errorDocs = map[int]string{
	http.StatusBadRequest:          "The request is malformed or doesn't select anything.",
	http.StatusForbidden:           "The certificate does not allow this request, or the change requires confirmation.",
	http.StatusNotFound:            "The object or operation does not exist.",
	http.StatusConflict:            "The change conflicts with the current state or would make the boundary unavailable.",
	http.StatusUnprocessableEntity: "A value is invalid.",
	http.StatusServiceUnavailable:  "There is no quorum, or no member has the message content. Try again later.",
}

func errorName(status int) string { return strings.ReplaceAll(http.StatusText(status), " ", "") }

// errorsOf returns the HTTP status of every error that r can return, apart from
// internal errors.
func errorsOf(r *route) []int {
	switch {
	case r.request != nil:
		return slices.Sorted(maps.Keys(errorDocs))
	case r.mediaType != "" || len(routeDocs[r.pattern].query) > 0 || strings.Contains(r.pattern, "{"):
		return []int{http.StatusBadRequest, http.StatusForbidden, http.StatusNotFound, http.StatusServiceUnavailable}
	}
	return []int{http.StatusForbidden}
}

// parameterDocs describes the query parameters.
var parameterDocs = describeParameters()

func describeParameters() map[string]string {
	docs := map[string]string{
		"all":      "include finished requests",
		"before":   "pagination cursor: the ID of the last item in the previous response",
		"by":       "property to group by",
		"group":    "with by, the name of the only group to list, as in the queue summary",
		"after_id": "pagination cursor: the ID of the last item in the previous response",
		"copy":     "copy name; defaults to the active copy",
		"detail":   "include recipients and history",
		"disk":     "include disk usage, which requires scanning all messages",
		"minutes":  "minutes of history to return, up to 10080",
		"name":     "parameter name; can be repeated",
		"raw":      "return the content exactly as it was received",
		"recent":   "allow queue counts that are a few seconds old; intended for frequent polling",
		"stale":    "back up this member's state even if it may be out of date",
		"wait":     "how long to wait for a higher activation number, up to 5m",
	}
	for name, help := range api.FilterHelp {
		docs[name] = strings.ReplaceAll(help, "`", "")
	}
	for _, name := range api.TimeFilters {
		docs[name] += "; an RFC 3339 timestamp or a relative time, such as 2h for two hours ago"
	}
	docs["address"] += "; for /v1/resolve, an address to resolve"
	docs["after"] += "; for a database, the last activation number the client has seen"
	return docs
}

// parameterTypes holds the types of non-string parameters.
var parameterTypes = map[string]object{
	"limit": {"type": "integer", "minimum": 1}, "after": {"type": "integer"},
	"minutes": {"type": "integer", "minimum": 1, "maximum": api.MaxRatesMinutes, "default": 60},
	"detail":  {"type": "boolean"}, "raw": {"type": "boolean"}, "all": {"type": "boolean"}, "stale": {"type": "boolean"}, "recent": {"type": "boolean"},
	"disk": {"type": "boolean"},
	"id":   {"type": "array", "items": object{"type": "string"}}, "name": {"type": "array", "items": object{"type": "string"}},
	"address": {"type": "array", "items": object{"type": "string"}},
}

func TestEachRouteIsDescribed(t *testing.T) {
	var patterns []string
	for _, r := range documentedRoutes() {
		patterns = append(patterns, r.pattern)
	}
	slices.Sort(patterns)
	if described := slices.Sorted(maps.Keys(routeDocs)); !slices.Equal(described, patterns) {
		t.Errorf("routeDocs describes\n%q, want\n%q", described, patterns)
	}
}

func TestParameterDocsAreUsed(t *testing.T) {
	used := map[string]bool{}
	for _, r := range documentedRoutes() {
		for _, name := range routeDocs[r.pattern].query {
			used[name] = true
		}
	}
	for name := range parameterDocs {
		if !used[name] {
			t.Errorf("no route has the parameter %s", name)
		}
	}
}

type object = map[string]any

// formatJSON formats v with short values on a single line, which makes the
// document much more compact.
func formatJSON(t *testing.T, v any, indent string) string {
	var b bytes.Buffer
	if err := mail.NewJSONEncoder(&b).Encode(v); err != nil {
		t.Fatal(err)
	}
	line, value := strings.TrimSpace(b.String()), reflect.ValueOf(v)
	isObject := value.Kind() == reflect.Map
	if len(indent)+len(line) <= 140 || !isObject && value.Kind() != reflect.Slice {
		return line
	}
	var items []string
	if isObject {
		for _, name := range slices.Sorted(maps.Keys(v.(object))) {
			items = append(items, fmt.Sprintf("%s %q: %s", indent, name, formatJSON(t, v.(object)[name], indent+" ")))
		}
		return "{\n" + strings.Join(items, ",\n") + "\n" + indent + "}"
	}
	for i := range value.Len() {
		items = append(items, indent+" "+formatJSON(t, value.Index(i).Interface(), indent+" "))
	}
	return "[\n" + strings.Join(items, ",\n") + "\n" + indent + "]"
}

var pathParameter = regexp.MustCompile(`\{(\w+)\}`)

func pathParameters(pattern string) (names []string) {
	for _, m := range pathParameter.FindAllStringSubmatch(pattern, -1) {
		names = append(names, m[1])
	}
	return names
}

// generator collects the schemas of the API types.
type generator struct {
	t        *testing.T
	schemas  object
	names    map[reflect.Type]string
	comments map[string]map[string]string // by import path, then by "Type" or "Type.Field"
}

func (g *generator) operation(r *route, method, path string) object {
	role := tables.RoleClient
	if isReadOnly(method, path) || path == api.PathRenew {
		role = tables.RoleReader
	}
	security := []object{{"certificate": []tables.Role{role}}}
	retry := strings.Replace(r.pattern, "{op}", string(ops.Retry), 1)
	if slices.Contains(helpdeskRoutes, retry) || r.pattern == helpdeskResubmitRoute || path == api.PathRenew {
		security = append(security, object{"certificate": []tables.Role{tables.RoleHelpdesk}})
	}
	var parameters []object
	for _, name := range pathParameters(path) {
		schema := object{"type": "string"}
		if name == "op" {
			schema["enum"] = r.ops
		}
		parameters = append(parameters, object{"name": name, "in": "path", "required": true, "schema": schema})
	}
	for _, name := range routeDocs[r.pattern].query {
		if parameterDocs[name] == "" {
			g.t.Errorf("parameterDocs does not describe %s", name)
		}
		parameters = append(parameters, object{"$ref": "#/components/parameters/" + name})
	}
	content := object{r.mediaType: object{}}
	if r.response != nil {
		content = object{"application/json": object{"schema": g.schema(reflect.TypeOf(r.response))}}
		if items, ok := reflect.TypeOf(r.response).FieldByName("Items"); ok && strings.HasPrefix(reflect.TypeOf(r.response).Name(), "List[") {
			content[api.TypeLines] = object{"schema": g.schema(items.Type.Elem())}
		}
	}
	responses := object{"200": object{"description": "OK", "content": content}}
	for _, status := range errorsOf(r) {
		responses[fmt.Sprint(status)] = object{"$ref": "#/components/responses/" + errorName(status)}
	}
	op := object{"summary": routeDocs[r.pattern].summary, "responses": responses, "security": security}
	if parameters != nil {
		op["parameters"] = parameters
	}
	if r.request != nil {
		op["requestBody"] = object{"content": object{"application/json": object{"schema": g.schema(reflect.TypeOf(r.request))}}}
	}
	return op
}

var textMarshaler = reflect.TypeFor[encoding.TextMarshaler]()

// schema returns the schema for t. Named structs are defined once and then referenced.
func (g *generator) schema(t reflect.Type) object {
	switch {
	case t == reflect.TypeFor[mail.Time]():
		return object{"type": "string", "format": "date-time"}
	case t == reflect.TypeFor[mail.Duration]():
		return object{"type": "string", "examples": []string{"1d12h"}}
	case t.Implements(textMarshaler):
		return object{"type": "string"}
	}
	switch t.Kind() {
	case reflect.Pointer:
		return g.schema(t.Elem())
	case reflect.String:
		return object{"type": "string"}
	case reflect.Bool:
		return object{"type": "boolean"}
	case reflect.Float64:
		return object{"type": "number"}
	case reflect.Slice, reflect.Array:
		if t.Elem().Kind() == reflect.Uint8 {
			return object{"type": "string", "contentEncoding": "base64"}
		}
		return object{"type": "array", "items": g.schema(t.Elem())}
	case reflect.Map:
		return object{"type": "object", "additionalProperties": g.schema(t.Elem())}
	case reflect.Struct:
		return object{"$ref": "#/components/schemas/" + g.define(t)}
	case reflect.Int, reflect.Int64, reflect.Uint64, reflect.Uint32, reflect.Uint8:
		return object{"type": "integer"}
	}
	g.t.Fatalf("no schema for %s", t)
	return nil
}

// typeParameter matches the package-qualified type argument in a generic type's name.
var typeParameter = regexp.MustCompile(`\[.*[./](\w+)\]$`)

// define adds a struct to g.schemas and returns its schema name. For example,
// One[Domain] becomes OneDomain.
func (g *generator) define(t reflect.Type) string {
	if name := g.names[t]; name != "" {
		return name
	}
	name := typeParameter.ReplaceAllString(t.Name(), "$1")
	if g.schemas[name] != nil {
		g.t.Errorf("%s and another type have the name %s", t, name)
	}
	g.names[t] = name
	properties := object{}
	schema := object{"type": "object", "properties": properties}
	g.schemas[name] = schema // register it first, since its fields may refer to it
	if text := g.comment(t, ""); text != "" {
		schema["description"] = text
	}
	g.addFields(t, properties)
	return name
}

// addFields adds a struct's fields to properties, flattening embedded structs
// as encoding/json does.
func (g *generator) addFields(t reflect.Type, properties object) {
	for f := range t.Fields() {
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		switch {
		case f.Anonymous && name == "":
			g.addFields(f.Type, properties)
		case f.IsExported() && name != "-":
			property := g.schema(f.Type)
			if text := g.comment(t, f.Name); text != "" {
				property["description"] = text
			}
			if name == "" {
				name = f.Name
			}
			properties[name] = property
		}
	}
}

// comment returns the doc comment for a type or one of its fields.
func (g *generator) comment(t reflect.Type, field string) string {
	name, _, _ := strings.Cut(t.Name(), "[")
	if g.comments[t.PkgPath()] == nil {
		g.comments[t.PkgPath()] = readComments(g.t, filepath.Join("..", strings.TrimPrefix(t.PkgPath(), structure.Module+"/")))
	}
	return g.comments[t.PkgPath()][strings.TrimSuffix(name+"."+field, ".")]
}

func readComments(t *testing.T, dir string) map[string]string {
	t.Helper()
	comments := map[string]string{}
	text := func(groups ...*ast.CommentGroup) string {
		for _, c := range groups {
			if c != nil {
				return strings.Join(strings.Fields(c.Text()), " ")
			}
		}
		return ""
	}
	files, err := fs.Glob(os.DirFS(dir), "*.go")
	if err != nil || len(files) == 0 {
		t.Fatalf("read %s: %v", dir, err)
	}
	for _, name := range files {
		f, err := parser.ParseFile(token.NewFileSet(), filepath.Join(dir, name), nil, parser.ParseComments)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(f, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.GenDecl:
				if s, ok := n.Specs[0].(*ast.TypeSpec); ok && len(n.Specs) == 1 {
					comments[s.Name.Name] = text(n.Doc)
				}
			case *ast.TypeSpec:
				if s, ok := n.Type.(*ast.StructType); ok {
					for _, field := range s.Fields.List {
						for _, ident := range field.Names {
							comments[n.Name.Name+"."+ident.Name] = text(field.Doc, field.Comment)
						}
					}
				}
			}
			return true
		})
	}
	return comments
}
