package tallymq

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"google.golang.org/grpc/metadata"
)

const (
	tokenFileInterval = time.Second
	tokenFileBytesMax = 64 << 10
	// renewalsMax limits the rejections in a row that a new token excuses. Config.Token may make one on every call.
	renewalsMax = 3
)

// printedKey matches the access key in the saved output of `tallymq user create`, as a table or as JSON.
var printedKey = regexp.MustCompile(`(?m)(?:^Access key:|"access_key":) *"?([\w-]+:\w+)`)

// tokenFile caches the content of Config.TokenFile.
type tokenFile struct {
	client *Client
	path   string

	mu     sync.Mutex
	token  string
	readAt time.Time
}

// useTokenFile reads Config.TokenFile, if that is set, and makes it the source of Config.Token.
func (c *Client) useTokenFile() error {
	if c.config.TokenFile == "" {
		return nil
	}
	path, err := filepath.Abs(c.config.TokenFile) // The program may change its directory later.
	if err != nil {
		return err
	}
	token, err := readToken(path)
	if err != nil {
		return fmt.Errorf("the TokenFile cannot be used: %w", err)
	}
	c.tokenFile = &tokenFile{client: c, path: path, token: token, readAt: time.Now()}
	c.config.Token = c.tokenFile.get
	return nil
}

func (f *tokenFile) get(context.Context) (string, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if time.Since(f.readAt) < tokenFileInterval {
		return f.token, nil
	}
	f.readAt = time.Now()
	if token, err := readToken(f.path); err == nil {
		f.token = token
	} else {
		f.client.logRarely(slog.LevelWarn, "", "tallymq: Config.TokenFile cannot be used, so its last token is kept", "error", err)
	}
	return f.token, nil
}

func (f *tokenFile) expire() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.readAt = time.Time{}
}

func readToken(path string) (string, error) {
	file, err := os.Open(path)
	if err != nil {
		return "", err.(*fs.PathError).Err // The path is left out, in case it is the token itself.
	}
	defer file.Close()
	content, err := io.ReadAll(io.LimitReader(file, tokenFileBytesMax+1))
	token := strings.TrimSpace(strings.TrimPrefix(string(content), "\ufeff"))
	if printed := printedKey.FindAllStringSubmatch(token, 2); len(printed) == 1 {
		token = printed[0][1]
	}
	switch {
	case err != nil:
		return "", err
	case !utf8.Valid(content) || slices.Contains(content, 0): // UTF-16 without a byte order mark can be valid UTF-8.
		return "", fmt.Errorf("%s is not UTF-8, but UTF-16 or another encoding; convert it to UTF-8", path)
	case token == "":
		return "", errors.New("it is empty")
	case len(content) > tokenFileBytesMax || strings.ContainsFunc(token, func(r rune) bool { return r <= ' ' || r > '~' }):
		return "", errors.New("it must hold one access key or JWT, and nothing else")
	}
	return token, nil
}

func bearer(token string) string { return "Bearer " + strings.TrimSpace(token) }

func (e *Error) rejectsCredentials() bool { return e.Name == "UNAUTHENTICATED" }

func isRejection(err error) bool { return err != nil && statusError(err).rejectsCredentials() }

// renewToken returns the error of a call whose context came from dial. If the broker has rejected the call's token, it
// fetches the token again, and notes in the error whether that has changed.
func (c *Client) renewToken(callCtx context.Context, err error) error {
	if c.config.Token == nil || !isRejection(err) {
		return err
	}
	if c.tokenFile != nil {
		c.tokenFile.expire()
	}
	sent, _ := metadata.FromOutgoingContext(callCtx)
	// Config.Token may make gRPC calls of its own, which must not carry the broker's token.
	token, tokenErr := c.config.Token(metadata.NewOutgoingContext(callCtx, nil))
	rejection := *statusError(err)
	rejection.hasNewToken = tokenErr == nil && !slices.Contains(sent.Get("authorization"), bearer(token))
	return &rejection
}
