import io.lettuce.core.ClientOptions;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.ScriptOutputType;
import io.lettuce.core.SetArgs;
import io.lettuce.core.SslOptions;
import io.lettuce.core.api.sync.RedisCommands;
import io.lettuce.core.codec.StringCodec;
import io.lettuce.core.masterreplica.MasterReplica;
import java.io.File;

/**
 * A counter and locks with Lettuce. A plain connection asks a Sentinel whenever it reconnects. One
 * of MasterReplica subscribes to `*`, and asks only after an event.
 */
final class LettuceShop extends Shop {
    private final RedisCommands<String, String> commands;

    private LettuceShop() {
        var scheme = IS_SECURE ? "rediss-sentinel://" : "redis-sentinel://";
        var uri = RedisURI.create(scheme + String.join(",", SENTINELS) + "#quorate");
        var client = RedisClient.create();
        if (IS_SECURE) {
            uri.setAuthentication(USER, PASSWORD);
            uri.getSentinels().forEach(sentinel -> sentinel.setAuthentication(USER, PASSWORD));
            var tls = SslOptions.builder().trustManager(new File(CA_FILE)).build();
            client.setOptions(ClientOptions.builder().sslOptions(tls).build());
        }
        commands = Boolean.getBoolean("masterReplica")
                ? MasterReplica.connect(client, StringCodec.UTF8, uri).sync()
                : client.connect(uri).sync();
    }

    public static void main(String[] arguments) {
        serve(LettuceShop::new);
    }

    @Override
    long count() {
        return commands.incr("shop:count");
    }

    @Override
    boolean lock(String name, long owner, long leaseSeconds) {
        return "OK".equals(commands.set(name, Long.toString(owner), SetArgs.Builder.nx().ex(leaseSeconds)));
    }

    @Override
    void unlock(String name, long owner) {
        commands.eval(UNLOCK, ScriptOutputType.INTEGER, new String[] {name}, Long.toString(owner));
    }
}
