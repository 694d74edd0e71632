import java.util.Arrays;
import java.util.List;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/** Two clients of Redisson, one on each follower, compete for plain, fenced and read-write locks. */
final class RedissonLocks {
    private static final AtomicLong lastToken = new AtomicLong();

    private RedissonLocks() {}

    public static void main(String[] addresses) throws Exception {
        Checks.exitAtFirstException();
        var clients = Arrays.stream(addresses).map(RedissonLocks::connect).toList();
        var holder = clients.get(0);
        var rival = clients.get(1);
        heldLocks(holder).forEach(RLock::lock);
        long firstLeaseEndMillis = nowMillis() + holder.getConfig().getLockWatchdogTimeout();

        int[] rounds = Checks.acrossFailover(12, (thread, round) -> {
            var client = clients.get(thread % 2);
            switch (thread / 3) {
                case 0 -> countUnder(client.getLock("plain"), client);
                case 1 -> countFenced(client);
                case 2 -> countUnder(client.getReadWriteLock("shared").writeLock(), client);
                default -> readTwice(client);
            }
        });
        Checks.equal(count("plain", rival), Arrays.stream(rounds, 0, 3).sum());
        Checks.equal(count("fenced", rival), Arrays.stream(rounds, 3, 6).sum());
        Checks.equal(count("shared", rival), Arrays.stream(rounds, 6, 9).sum());

        checkWatchdog(holder);
        Checks.waitUntil(() -> nowMillis() > firstLeaseEndMillis + 2000);
        checkHeldLocks(holder, rival);
        checkEndOfLease(holder, rival);
        checkWakeUp(holder, rival);
        clients.forEach(RedissonClient::shutdown);
    }

    private static RedissonClient connect(String address) {
        var config = new Config();
        config.setLockWatchdogBatchSize(Integer.getInteger("lockWatchdogBatchSize", config.getLockWatchdogBatchSize()));
        config.useSingleServer().setAddress("redis://" + address);
        return Redisson.create(config);
    }

    private static List<RLock> heldLocks(RedissonClient client) {
        return List.of(
                client.getLock("held:plain"),
                client.getFencedLock("held:fenced"),
                client.getReadWriteLock("held:write").writeLock(),
                client.getReadWriteLock("held:read").readLock());
    }

    private static int count(String name, RedissonClient client) throws Exception {
        return Checks.persist(client.getAtomicLong("count:" + name)::get).intValue();
    }

    /** Two holders at once would lose an update. */
    private static void increment(String name, RedissonClient client) throws Exception {
        int next = count(name, client) + 1;
        persist(() -> client.getAtomicLong("count:" + name).set(next));
    }

    private static void persist(Runnable call) throws Exception {
        Checks.persist(Executors.callable(call));
    }

    /** A repeated lock() may have entered the lock twice. */
    private static void release(RLock lock) throws Exception {
        Checks.counted(Checks.persist(lock::getHoldCount), 1);
        persist(() -> {
            while (lock.getHoldCount() > 0) {
                lock.unlock();
            }
        });
    }

    private static void countUnder(RLock lock, RedissonClient client) throws Exception {
        persist(lock::lock);
        increment(lock.getName(), client);
        release(lock);
    }

    private static void countFenced(RedissonClient client) throws Exception {
        var lock = client.getFencedLock("fenced");
        long token = Checks.persist(lock::lockAndGetToken);
        Checks.counted(token, lastToken.getAndSet(token) + 1);
        increment("fenced", client);
        release(lock);
    }

    private static void readTwice(RedissonClient client) throws Exception {
        var lock = client.getReadWriteLock("shared");
        persist(lock.readLock()::lock);
        int before = count("shared", client);
        Checks.equal(Checks.persist(lock.writeLock()::isLocked), false);
        Checks.equal(count("shared", client), before);
        release(lock.readLock());
    }

    /** The watchdog moves each deadline by 10 s. A failover alone moves it much less. */
    private static void checkWatchdog(RedissonClient holder) throws Exception {
        var locks = heldLocks(holder);
        var deadlines = locks.stream().map(RedissonLocks::deadlineMillis).toList().iterator();
        for (var lock : locks) {
            long before = deadlines.next();
            Checks.waitUntil(() -> deadlineMillis(lock) > before + 5000);
        }
    }

    private static long deadlineMillis(RLock lock) {
        long left = lock.remainTimeToLive();
        Checks.equal(left > 0, true);
        return nowMillis() + left;
    }

    private static long nowMillis() {
        return System.nanoTime() / 1_000_000;
    }

    private static void checkHeldLocks(RedissonClient holder, RedissonClient rival) {
        Checks.equal(heldLocks(rival).stream().map(RLock::tryLock).toList(), List.of(false, false, false, true));
        Checks.equal(rival.getReadWriteLock("held:write").readLock().tryLock(), false);
        rival.getReadWriteLock("held:read").readLock().unlock();
        Checks.equal(rival.getReadWriteLock("held:read").writeLock().tryLock(), false);
        for (var lock : heldLocks(holder)) {
            lock.lock();
            Checks.equal(lock.getHoldCount(), 2);
            lock.unlock();
            lock.unlock();
            Checks.equal(lock.isLocked(), false);
        }
    }

    /** Without the message that the script of unlock() publishes, the rival would wait for an hour. */
    private static void checkWakeUp(RedissonClient holder, RedissonClient rival) throws Exception {
        holder.getLock("awaited").lock(1, TimeUnit.HOURS);
        var waiting = rival.getLock("awaited").lockAsync();
        var channel = "redisson_lock__channel:{awaited}";
        Checks.waitUntil(() ->
                rival.getTopic(channel).countSubscribers() + rival.getShardedTopic(channel).countSubscribers() > 0);
        Checks.equal(rival.getLock("awaited").tryLock(), false);
        holder.getLock("awaited").unlock();
        waiting.get(60, TimeUnit.SECONDS);
    }

    private static void checkEndOfLease(RedissonClient holder, RedissonClient rival) {
        Checks.equal(holder.getFencedLock("leased").tryLockAndGetToken(0, 300, TimeUnit.MILLISECONDS), 1L);
        Checks.equal(rival.getFencedLock("leased").lockAndGetToken(), 2L);
        Checks.equal(holder.getFencedLock("leased").isHeldByCurrentThread(), false);
        rival.getFencedLock("leased").unlock();
    }
}
