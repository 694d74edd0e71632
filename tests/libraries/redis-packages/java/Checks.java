import java.io.IOException;
import java.util.ArrayList;
import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicIntegerArray;
import java.util.stream.IntStream;

/** What the Java programs share. README.md describes how they talk to run.py. */
final class Checks {
    private static final int ROUNDS = 20;
    private static final AtomicInteger repeats = new AtomicInteger();
    private static volatile boolean hasOldLeader = true;
    private static volatile boolean hasNewLeader;

    interface Step {
        void run(int thread, int round) throws Exception;
    }

    private Checks() {}

    /** Otherwise the threads of the packages would keep a failed program running. */
    static void exitAtFirstException() {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
    }

    static void equal(Object actual, Object expected) {
        if (!Objects.equals(actual, expected)) {
            throw new AssertionError("expected " + expected + ", got " + actual);
        }
    }

    /** A repeated call may have counted twice. */
    static void counted(long actual, long expected) {
        if (actual < expected || actual > expected + repeats.get()) {
            equal(actual, expected);
        }
    }

    /** Repeats a call that the failover has interrupted. */
    static <T> T persist(Callable<T> call) throws Exception {
        while (true) {
            boolean isAfterFailover = hasNewLeader;
            try {
                return call.call();
            } catch (Exception error) {
                if (hasOldLeader || isAfterFailover || !isOfFailover(error)) {
                    throw error;
                }
                repeats.incrementAndGet();
                System.out.println("repeated after " + error);
            }
        }
    }

    /** A visitor sees only that its request has failed. Redisson waits 3 s for a reply. */
    private static boolean isOfFailover(Throwable error) {
        return error instanceof IOException
                || error.toString().matches("(?s).*(INDOUBT|CLUSTERDOWN|RedisResponseTimeout).*")
                || error.getCause() != null && isOfFailover(error.getCause());
    }

    static void waitUntil(Callable<Boolean> condition) throws Exception {
        long deadline = System.nanoTime() + 60_000_000_000L;
        while (!condition.call()) {
            if (System.nanoTime() - deadline > 0) {
                throw new AssertionError("waited 60 s in vain");
            }
            Thread.sleep(20);
        }
    }

    /** Repeats a step before, during and after the failover. Returns the rounds of each thread. */
    static int[] acrossFailover(int threadCount, Step step) throws Exception {
        var rounds = new AtomicIntegerArray(threadCount);
        var threads = new ArrayList<Thread>();
        IntStream.range(0, threadCount).forEach(thread -> threads.add(new Thread(() -> {
            try {
                for (int left = ROUNDS; left > 0; left -= hasNewLeader ? 1 : 0) {
                    step.run(thread, rounds.incrementAndGet(thread));
                }
            } catch (Exception error) {
                throw new AssertionError(error);
            }
        })));
        threads.forEach(Thread::start);
        // The sum, because an unfair lock may keep one thread waiting.
        waitUntil(() -> IntStream.range(0, threadCount).map(rounds::get).sum() > threadCount * ROUNDS);
        hasOldLeader = false;
        System.out.println("kill the leader");
        equal(System.in.read(), (int) '\n');
        hasNewLeader = true;
        for (var thread : threads) {
            thread.join();
        }
        return IntStream.range(0, threadCount).map(rounds::get).toArray();
    }
}
