import java.util.concurrent.TimeUnit;
import javax.net.ssl.TrustManagerFactory;
import org.redisson.Redisson;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/** A counter and locks with Redisson. The owner of a lock stands for the id of a thread. */
final class RedissonShop extends Shop {
    private final RedissonClient client;

    private RedissonShop() throws Exception {
        var config = new Config();
        var servers = config.useSentinelServers().setMasterName("quorate");
        for (var address : SENTINELS) {
            servers.addSentinelAddress((IS_SECURE ? "rediss://" : "redis://") + address);
        }
        if (IS_SECURE) {
            config.setUsername(USER).setPassword(PASSWORD).setSslTrustManagerFactory(trustManagers());
            servers.setSentinelUsername(USER);
        }
        client = Redisson.create(config);
    }

    public static void main(String[] arguments) {
        serve(RedissonShop::new);
    }

    private static TrustManagerFactory trustManagers() throws Exception {
        var factory = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        factory.init(trustStore());
        return factory;
    }

    @Override
    long count() {
        return client.getAtomicLong("shop:count").incrementAndGet();
    }

    @Override
    boolean lock(String name, long owner, long leaseSeconds) {
        return client.getLock(name).tryLockAsync(0, leaseSeconds, TimeUnit.SECONDS, owner).toCompletableFuture().join();
    }

    /** A request that Redisson has resent may have entered the lock twice. */
    @Override
    void unlock(String name, long owner) {
        var lock = client.getLock(name);
        while (lock.isHeldByThread(owner)) {
            lock.unlockAsync(owner).toCompletableFuture().join();
        }
    }
}
