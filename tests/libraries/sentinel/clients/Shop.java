import java.io.FileInputStream;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.util.Scanner;
import java.util.concurrent.Callable;

/** What the Java programs share: their settings, and the requests of run.py. */
abstract class Shop {
    static final String[] SENTINELS = System.getenv("SENTINELS").split(",");
    static final String CA_FILE = System.getenv("CA_FILE");
    static final String USER = System.getenv("REDIS_USER");
    static final String PASSWORD = System.getenv("REDIS_PASSWORD");
    static final boolean IS_SECURE = !CA_FILE.isEmpty();
    static final String UNLOCK =
            "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1]) or 0";

    abstract long count();

    abstract boolean lock(String name, long owner, long leaseSeconds);

    abstract void unlock(String name, long owner);

    static KeyStore trustStore() throws Exception {
        var store = KeyStore.getInstance(KeyStore.getDefaultType());
        store.load(null, null);
        try (var pem = new FileInputStream(CA_FILE)) {
            store.setCertificateEntry("quorate", CertificateFactory.getInstance("X.509").generateCertificate(pem));
        }
        return store;
    }

    static void serve(Callable<Shop> connect) {
        // The packages log to the standard output, where run.py expects only replies.
        var replies = System.out;
        System.setOut(System.err);
        try (var requests = new Scanner(System.in)) {
            var shop = connect.call();
            while (requests.hasNextLine()) {
                replies.println(shop.answer(requests.nextLine().split(" ")));
            }
        } catch (Exception error) {
            for (Throwable cause = error; cause != null; cause = cause.getCause()) {
                System.err.println(cause);
            }
            System.exit(1);
        }
        // Otherwise the threads of the packages would keep the program running.
        System.exit(0);
    }

    private Object answer(String[] words) {
        try {
            return switch (words[0]) {
                case "count" -> count();
                case "lock" -> lock(words[1], Long.parseLong(words[2]), Long.parseLong(words[3]));
                case "unlock" -> {
                    unlock(words[1], Long.parseLong(words[2]));
                    yield true;
                }
                default -> throw new IllegalArgumentException(words[0]);
            };
        } catch (RuntimeException error) {
            System.err.println(error);
            return "error";
        }
    }
}
