import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.util.LinkedHashSet;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.RedisSentinelClient;
import redis.clients.jedis.SslOptions;
import redis.clients.jedis.params.SetParams;

/** A counter and locks with Jedis. It asks a Sentinel once per connection, and then relies on events. */
final class JedisShop extends Shop {
    private final RedisSentinelClient client;

    private JedisShop() throws Exception {
        var sentinels = new LinkedHashSet<HostAndPort>();
        for (var address : SENTINELS) {
            sentinels.add(HostAndPort.from(address));
        }
        var builder = RedisSentinelClient.builder().masterName("quorate").sentinels(sentinels);
        if (IS_SECURE) {
            var config = DefaultJedisClientConfig.builder().user(USER).password(PASSWORD).sslOptions(tls()).build();
            builder.clientConfig(config).sentinelClientConfig(config);
        }
        client = builder.build();
    }

    public static void main(String[] arguments) {
        serve(JedisShop::new);
    }

    /** Jedis reads no PEM files. */
    private static SslOptions tls() throws Exception {
        var password = "unused".toCharArray();
        var store = new ByteArrayOutputStream();
        trustStore().store(store, password);
        return SslOptions.builder().truststore(() -> new ByteArrayInputStream(store.toByteArray()), password).build();
    }

    @Override
    long count() {
        return client.incr("shop:count");
    }

    @Override
    boolean lock(String name, long owner, long leaseSeconds) {
        return "OK".equals(client.set(name, Long.toString(owner), SetParams.setParams().nx().ex(leaseSeconds)));
    }

    @Override
    void unlock(String name, long owner) {
        client.eval(UNLOCK, 1, name, Long.toString(owner));
    }
}
