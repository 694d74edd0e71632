package quorate

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/quorate/quorate/client/go/internal/wire"
)

const needsUpgrade = "this library needs a cluster of Quorate 0.9.0 or later; upgrade the servers first"

var (
	errSilent  = errors.New("the node is not responding")
	checkLevel = []string{"CLIENT", "LEVEL", "9"}
)

// refusedLogin is a failure to connect that only a person can repair.
type refusedLogin struct{ error }

func (refusedLogin) Is(target error) bool { return target == ErrAuth }
func (r refusedLogin) Unwrap() error      { return r.error }

func (c *Client) tlsConfig() (*tls.Config, error) {
	config := cmp.Or(c.options.TLS.Clone(), &tls.Config{})
	if file := c.options.CAFile; file != "" {
		pem, err := os.ReadFile(file)
		if err != nil {
			return nil, fmt.Errorf("cannot read the CA file: %w", err)
		}
		config.RootCAs = x509.NewCertPool()
		if !config.RootCAs.AppendCertsFromPEM(onlyASCII(pem)) {
			return nil, fmt.Errorf("the CA file %s has no certificate in the PEM format; use the cluster's ca.pem", file)
		}
	}
	return config, nil
}

// onlyASCII decodes PEM as Windows saves it: in UTF-16, or with a byte order mark. PEM itself is ASCII.
func onlyASCII(text []byte) []byte {
	return slices.DeleteFunc(text, func(b byte) bool { return b == 0 || b > unicode.MaxASCII })
}

// dial returns a socket, and the stream on it that is ready for requests.
func (c *Client) dial(address string, round, failures int) (*net.TCPConn, net.Conn, error) {
	// The first round finds a quick node, and later ones also a slow one.
	ctx, cancel := context.WithTimeout(c.connected, min(time.Duration(failures+1)*patience, 10*time.Second))
	defer cancel()
	socket, err := dialTCP(ctx, address, round)
	if err != nil {
		return nil, nil, err
	}
	stop := context.AfterFunc(ctx, func() { socket.Close() })
	stream, err := c.secure(socket, address)
	if err == nil {
		err = c.greet(stream)
	}
	if !stop() {
		err = errSilent
	}
	if err != nil {
		socket.Close()
		return nil, nil, err
	}
	return socket.(*net.TCPConn), stream, nil
}

// dialTCP begins with another IP address in each round, because one name may stand for all nodes,
// and a frozen node still accepts connections.
func dialTCP(ctx context.Context, address string, round int) (socket net.Conn, err error) {
	host, port, _ := net.SplitHostPort(address)
	ips, err := net.DefaultResolver.LookupHost(ctx, host)
	var dialer net.Dialer
	if len(ips) > 1 {
		dialer.Timeout = patience / 2
	}
	for i := range ips {
		socket, err = dialer.DialContext(ctx, "tcp", net.JoinHostPort(ips[(round+i)%len(ips)], port))
		if err == nil {
			break
		}
	}
	return socket, err
}

func (c *Client) secure(socket net.Conn, address string) (net.Conn, error) {
	if !c.target.isTLS {
		return socket, nil
	}
	config, err := c.tlsConfig()
	if err != nil {
		return nil, err
	}
	if config.ServerName == "" {
		config.ServerName, _, _ = net.SplitHostPort(address)
	}
	stream := tls.Client(socket, config)
	switch err := stream.Handshake(); {
	case errors.As(err, new(*tls.CertificateVerificationError)):
		return nil, refusedLogin{fmt.Errorf("%w; check the CA file, the host name and the port", err)}
	case err != nil:
		return nil, fmt.Errorf("TLS has failed: %w; a node without a secret needs quorate://", err)
	}
	return stream, nil
}

func (c *Client) greet(stream net.Conn) error {
	var greeting [][]string
	if c.target.password != "" {
		greeting = append(greeting, []string{"AUTH", c.target.user, c.target.password})
	}
	// Unlike PING, CLIENT needs a login. So a missing one is noticed at once.
	greeting = append(greeting, checkLevel, []string{"CLIENT", "SETINFO", "LIB-NAME", "quorate-go"},
		[]string{"CLIENT", "CAUSES", "ON"}, []string{"CLIENT", "REMOVALS", "ON"})
	if c.target.database != 0 {
		greeting = append(greeting, []string{"SELECT", decimal(c.target.database)})
	}
	var out []byte
	for i, words := range greeting {
		out = (&wire.Request{ID: uint64(i), Words: words}).Append(out)
	}
	if _, err := stream.Write(out); err != nil {
		return err
	}
	in := bufio.NewReader(stream)
	for range greeting {
		frame, err := wire.Read(in)
		words := greeting[frame.ID%uint64(len(greeting))]
		switch err = cmp.Or(err, errorOf(frame)); {
		case codeOf(err) == "ERR" && words[0] == "AUTH":
			return refusedLogin{err}
		case codeOf(err) == "NOAUTH" && c.target.password == "":
			return refusedLogin{errors.New("NOAUTH the node needs a login; write quorates://user:password@host")}
		case codeOf(err) == "ERR" && slices.Equal(words, checkLevel) && frame.Kind != wire.KindGoodbye:
			return &ServerError{Code: "ERR", Message: strings.TrimPrefix(detail(err), "ERR "), Cause: CauseNeedsLevel}
		case err == io.EOF:
			return errors.New("the connection was closed; is this the client port of a node?")
		case err != nil:
			return err
		}
	}
	return nil
}
