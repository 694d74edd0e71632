package quorate

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// target is what a URL says. No error quotes a URL: in a malformed one, any part may be the
// password.
type target struct {
	addresses      []string
	isTLS          bool
	user, password string
	database       int
	preference     preference
	// allowsPlainLogin is true if the password may go to other machines without TLS.
	allowsPlainLogin bool
}

// preference is the option prefer.
type preference int

const (
	// preferAutomatic is preferLeader in a cluster with one shard, and otherwise preferFirst.
	preferAutomatic preference = iota
	preferLeader
	preferFirst
)

var (
	defaultPorts   = map[string]string{"quorate": "7411", "quorates": "7411", "redis": "6379", "rediss": "6379"}
	addressPattern = regexp.MustCompile(`^(?:([\w.-]+)|\[(.+)\])(?::(\d+))?$`)
	pathPattern    = regexp.MustCompile(`^(?:/(\d|1[0-5])?)?$`)
	escapePattern  = regexp.MustCompile(`%[[:xdigit:]]{2}`)
)

func parseURL(text string) (target, error) {
	scheme, rest, found := strings.Cut(strings.TrimSpace(strings.TrimPrefix(text, "\ufeff")), "://")
	scheme = strings.ToLower(scheme)
	t := target{isTLS: scheme == "quorates" || scheme == "rediss"}
	if !found || defaultPorts[scheme] == "" {
		return t, errors.New("must begin with quorate://, or quorates:// for TLS")
	}
	// The last @ ends the login, so that a password may contain @ and / unescaped.
	if at := strings.LastIndexByte(rest, '@'); at >= 0 {
		user, password, _ := strings.Cut(rest[:at], ":")
		if password == "" {
			return t, errors.New("has a login without a password")
		}
		t.user, t.password, rest = unescape(cmp.Or(user, "default")), unescape(password), rest[at+1:]
	}
	end := strings.IndexAny(rest+"/", "/?#")
	tail, query, hasOptions := strings.Cut(rest[end:], "?")
	path := pathPattern.FindStringSubmatch(tail)
	for _, option := range strings.Split(query, "&") {
		switch name, _, _ := strings.Cut(option, "="); {
		case option == "prefer=leader":
			t.preference = preferLeader
		case option == "prefer=first":
			t.preference = preferFirst
		case option == "tls=off" && t.isTLS:
			return t, errors.New("asks for TLS by its scheme, but has the option tls=off")
		case option == "tls=off":
			t.allowsPlainLogin = true
		case name == "prefer":
			return t, errors.New("has an invalid option: prefer must be leader or first")
		case hasOptions:
			path = nil
		}
	}
	if path == nil {
		return t, errors.New("may have only a database from /0 to /15, ?prefer and ?tls=off after its hosts")
	}
	t.database, _ = strconv.Atoi(path[1])
	for i, host := range strings.Split(rest[:end], ",") {
		address, err := parseAddress(strings.TrimSpace(host), defaultPorts[scheme])
		if err != nil {
			return t, fmt.Errorf("has %w in its address number %d", err, i+1)
		}
		t.addresses = append(t.addresses, address)
	}
	if len(t.addresses) == 1 {
		t.preference = preferFirst
	}
	return t, nil
}

func (t *target) exposesPassword() bool {
	return t.password != "" && !t.isTLS && !t.allowsPlainLogin && slices.ContainsFunc(t.addresses, isRemote)
}

// isRemote resolves no name, because its answer may change before the connection.
func isRemote(address string) bool {
	host, _, _ := net.SplitHostPort(address)
	ip, _ := netip.ParseAddr(host)
	return !ip.IsLoopback() && !ip.IsUnspecified() && !strings.EqualFold(host, "localhost")
}

func parseAddress(text, defaultPort string) (string, error) {
	parts := addressPattern.FindStringSubmatch(text)
	if parts == nil {
		return "", errors.New("no valid host, host:port or [IPv6]:port")
	}
	if ip, _ := netip.ParseAddr(parts[2]); parts[2] != "" && !ip.Is6() {
		return "", errors.New("no IPv6 address between the brackets")
	}
	port := cmp.Or(parts[3], defaultPort)
	if number, err := strconv.ParseUint(port, 10, 16); err != nil || number == 0 {
		return "", errors.New("no port from 1 to 65535")
	}
	return net.JoinHostPort(parts[1]+parts[2], port), nil
}

// unescape keeps a lone %, as the clients in other languages do.
func unescape(text string) string {
	return escapePattern.ReplaceAllStringFunc(text, func(escape string) string {
		plain, _ := url.PathUnescape(escape)
		return plain
	})
}
