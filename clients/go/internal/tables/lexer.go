package tables

import (
	"regexp"
	"strings"
)

// headTokens is enough to tell what a statement does to its transaction.
const headTokens = 8

var dollarQuote = regexp.MustCompile(`^\$(?:[\pL_][\pL\d_]*)?\$`)

// heads splits SQL at its semicolons, and returns the first tokens of each statement, without comments. A literal or a
// quoted name is one token. It assumes the server's default meaning of a backslash.
func (d Dialect) heads(sql string) (heads [][]string) {
	isScript := strings.Contains(sql, ";")
	head := make([]string, 0, headTokens)
	for sql != "" && (isScript || len(head) < headTokens) {
		if length := d.blankLength(sql); length > 0 {
			sql = sql[length:]
			continue
		}
		token := sql[:d.tokenLength(sql)]
		sql = sql[len(token):]
		if token == ";" && len(head) > 0 {
			heads = append(heads, head)
			head = nil
		} else if token != ";" && len(head) < headTokens {
			head = append(head, token)
		}
	}
	if len(head) > 0 {
		heads = append(heads, head)
	}
	return heads
}

// mayBeOneStatement reports whether a script is one complete statement under MySQL's NO_BACKSLASH_ESCAPES.
func (d Dialect) mayBeOneStatement(script string) bool {
	if d != MySQL || !strings.Contains(script, `\`) {
		return false
	}
	heads := d.heads(strings.ReplaceAll(script, `\`, "/") + "\n;sentinel") // An open literal swallows the sentinel.
	return len(heads) == 2 && heads[1][0] == "sentinel"
}

// blankLength returns the length of the space or comment at the start of the text, or 0.
func (d Dialect) blankLength(sql string) int {
	switch {
	case sql[0] <= ' ':
		return 1
	case sql[0] == '#' && d == MySQL, strings.HasPrefix(sql, "--") && (d != MySQL || len(sql) == 2 || sql[2] <= ' '):
		return lengthThrough(sql, 1, "\n")
	case !strings.HasPrefix(sql, "/*"):
		return 0
	case d != PostgreSQL:
		return lengthThrough(sql, 2, "*/")
	}
	length := 2
	for depth := 1; depth > 0 && length < len(sql); length++ {
		if strings.HasPrefix(sql[length:], "/*") {
			depth++
			length++
		} else if strings.HasPrefix(sql[length:], "*/") {
			depth--
			length++
		}
	}
	return length
}

// tokenLength returns the length of the token at the start of the text.
func (d Dialect) tokenLength(sql string) int {
	switch first := sql[0]; {
	case first == '\'' || first == '"':
		return quotedLength(sql, d == MySQL)
	case first == '`' && d != PostgreSQL:
		return quotedLength(sql, false)
	case first == '[' && d == SQLite:
		return lengthThrough(sql, 1, "]")
	case (first == 'E' || first == 'e') && d == PostgreSQL && strings.HasPrefix(sql[1:], "'"):
		return 1 + quotedLength(sql[1:], true)
	case first == '$' && d == PostgreSQL:
		if tag := dollarQuote.FindString(sql); tag != "" {
			return lengthThrough(sql, len(tag), tag)
		}
	}
	length := 0
	for length < len(sql) && isWordByte(sql[length]) {
		length++
	}
	return max(length, 1)
}

func isWordByte(b byte) bool {
	return 'a' <= b && b <= 'z' || 'A' <= b && b <= 'Z' || '0' <= b && b <= '9' || b == '_' || b == '$' || b >= 0x80
}

// quotedLength returns the length of a token that ends with the quote with which it begins.
func quotedLength(sql string, hasEscapes bool) int {
	quote := sql[0]
	for i := 1; i < len(sql)-1; i++ {
		if sql[i] == '\\' && hasEscapes || sql[i] == quote && sql[i+1] == quote {
			i++
		} else if sql[i] == quote {
			return i + 1
		}
	}
	return len(sql)
}

// lengthThrough returns the length up to and including the first end after an offset, or else the whole length.
func lengthThrough(sql string, offset int, end string) int {
	_, rest, _ := strings.Cut(sql[offset:], end)
	return len(sql) - len(rest)
}

// name returns a token in a form that is equal for all spellings of one name.
func (d Dialect) name(token string) string {
	name := strings.Trim(token, "\"'`[]")
	if d == PostgreSQL && name != token {
		return name
	}
	return strings.ToLower(name)
}
