package org.apache.pulsar.admin.cli;

import java.io.ByteArrayOutputStream;
import java.io.PrintStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.TimeUnit;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import org.apache.pulsar.client.api.Producer;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.transaction.Transaction;
import org.apache.pulsar.client.cli.PulsarClientTool;
import org.jline.reader.impl.DefaultParser;

/**
 * Runs the pulsar-admin and pulsar-client commands in commands.txt against Pulsar and Wayside, and compares output and
 * exit codes. All commands run in one JVM to save startup time. That needs a package-private entry point of
 * pulsar-admin, hence this package.
 *
 * <p>Arguments: the directory of commands.txt, Pulsar's broker and admin addresses, Wayside's broker and admin
 * addresses, and optionally a pattern. Pulsar's full output is printed for commands that match it.
 */
public final class Commands {
    private static final ByteArrayOutputStream OUTPUT = new ByteArrayOutputStream();
    private static final PrintStream SCREEN = System.out;
    private static final int SHOWN = 40; // lines of a difference

    /** Patterns for values that vary between runs or that Pulsar estimates, with their placeholders. */
    private static final String[][] VARIES = {
        {"(?m)^\\s+at .*\\R?", ""},
        {"\\b(localhost|127\\.0\\.0\\.1):\\d+", "HOST"},
        {"\\b\\d{4}-\\d\\d-\\d\\dT[0-9:.]+(Z|[+-]\\d\\d:?\\d\\d)", "TIME"},
        {"\\b1[6-9]\\d{11}\\b", "TIME"},
        {"(\"ledgerId\" : |ledgerId=)\\d+", "$1LEDGER"},
        {"\\b\\d+:(-?\\d+)(:-?\\d+)*\\b", "LEDGER:$1"},
        {"(\"(msgRate|msgThroughput|averageMsgSize|messageAckRate)\\w*\" : )[0-9.E-]+", "$1RATE"},
        {"(\"backlogSize\" : )[1-9]\\d*", "$1SIZE"},
        {"(\"(cursorLedger|cursorLedgerLastEntry|lastMarkDeleteAdvancedTimestamp)\" : )(-?\\d+|TIME)", "$1VARIES"},
    };

    private final PulsarAdminTool admin;
    private final PulsarClientTool client;
    private final String broker;
    private String ledger = "0"; // the last ledger ID seen

    private Commands(String broker, String web) throws Exception {
        Properties p = new Properties();
        p.setProperty("webServiceUrl", "http://" + web);
        p.setProperty("brokerServiceUrl", "pulsar://" + broker);
        this.broker = broker;
        admin = new PulsarAdminTool(p);
        client = new PulsarClientTool(p);
    }

    /** Runs a command and returns its normalized output and exit code. */
    private String run(String line) throws Exception {
        List<String> words = new DefaultParser().parse(line.replace("$LEDGER", ledger), 0).words();
        String[] args = words.subList(1, words.size()).toArray(String[]::new);
        OUTPUT.reset();
        int code = 0;
        switch (words.get(0)) {
            case "admin" -> code = admin.run(Stream.concat(Stream.of("--request-timeout", "10"), Arrays.stream(args))
                .toArray(String[]::new)) ? 0 : 1;
            case "client" -> code = client.run(args);
            case "transaction" -> begin(args[0]);
            case "producers" -> useTenProducerNames(args[0]);
            default -> throw new IllegalArgumentException("unknown command: " + line);
        }
        System.out.flush();
        System.err.flush();
        String output = OUTPUT.toString();
        Matcher m = Pattern.compile("\"ledgerId\" : (\\d+)").matcher(output);
        if (m.find()) {
            ledger = m.group(1);
        }
        for (String[] v : VARIES) {
            output = output.replaceAll(v[0], v[1]);
        }
        return output + "exit " + code;
    }

    /** Begins a transaction, publishes a message in it, and leaves it open. */
    private void begin(String topic) throws Exception {
        PulsarClient c = PulsarClient.builder().serviceUrl("pulsar://" + broker).enableTransaction(true).build();
        Transaction open = c.newTransaction().withTransactionTimeout(5, TimeUnit.MINUTES).build().get(20, TimeUnit.SECONDS);
        try (Producer<byte[]> p = c.newProducer().topic(topic).sendTimeout(0, TimeUnit.SECONDS).create()) {
            p.newMessage(open).value(new byte[1]).send();
        }
    }

    /** Opens and closes ten producers, so that the counter in the broker's later producer names has two digits. */
    private void useTenProducerNames(String topic) throws Exception {
        try (PulsarClient c = PulsarClient.builder().serviceUrl("pulsar://" + broker).build()) {
            for (int i = 0; i < 10; i++) {
                c.newProducer().topic(topic).create().close();
            }
        }
    }

    /** A command, with Wayside's exit code and the reason if the results are known to differ. */
    private record Row(String command, String code, String cause) {}

    private static List<Row> rows(Path dir) throws Exception {
        List<Row> rows = new ArrayList<>();
        for (String line : Files.readAllLines(dir.resolve("commands.txt"))) {
            Matcher differs = Pattern.compile("\\s+differs, exit (\\d): (.+)").matcher(line);
            Matcher policy = Pattern.compile("(policy|unsupported) (\\S+) (\\S+) (\\S+)(.*)").matcher(line.replace("$HERE", dir.toString()));
            if (line.isBlank() || line.startsWith("#")) {
                continue;
            }
            if (differs.matches()) {
                rows.set(rows.size() - 1, new Row(rows.get(rows.size() - 1).command, differs.group(1), differs.group(2)));
            } else if (policy.matches()) {
                String of = "admin " + policy.group(2) + " %s-" + policy.group(3) + " " + policy.group(4);
                boolean unsupported = policy.group(1).equals("unsupported");
                rows.add(new Row(of.formatted("get"), null, null));
                rows.add(new Row(of.formatted("set") + policy.group(5), unsupported ? "1" : null, "the policy does not apply to a single broker"));
                if (!unsupported) {
                    rows.add(new Row(of.formatted("get"), null, null));
                }
                rows.add(new Row(of.formatted("remove"), null, null));
                rows.add(new Row(of.formatted("get"), null, null));
            } else {
                rows.add(new Row(line.replace("$HERE", dir.toString()), null, null));
            }
        }
        return rows;
    }

    public static void main(String[] args) throws Exception {
        PrintStream all = new PrintStream(OUTPUT, true);
        System.setOut(all);
        System.setErr(all);
        Commands pulsar = new Commands(args[1], args[2]);
        Commands wayside = new Commands(args[3], args[4]);
        int bad = 0, known = 0;
        List<Row> rows = rows(Path.of(args[0]));
        for (Row row : rows) {
            String want = pulsar.run(row.command), have = wayside.run(row.command);
            boolean same = sorted(want).equals(sorted(have));
            boolean right = row.code == null ? same : !same && have.endsWith("exit " + row.code);
            known += row.code != null ? 1 : 0;
            bad += right ? 0 : 1;
            if (!right) {
                SCREEN.println(same ? "no longer differs, remove its differs line: " + row.command : "differs: " + row.command);
                printDifference("pulsar", want, have);
                printDifference("wayside", have, want);
            } else if (args.length > 5 && Pattern.compile(args[5]).matcher(row.command).find()) {
                SCREEN.println(row.command + "\n" + want);
            }
        }
        SCREEN.println(rows.size() + " commands, " + known + " known to differ, " + bad + " wrong");
        System.exit(bad > 0 ? 1 : 0);
    }

    /** Sorts the lines, because list order is unspecified. Messages keep their order, since the tools number them. */
    private static List<String> sorted(String output) {
        return output.lines().map(l -> l.replaceAll(",$", "")).sorted().toList();
    }

    private static void printDifference(String broker, String output, String other) {
        List<String> known = other.lines().toList();
        output.lines().filter(l -> !l.isBlank() && !known.contains(l)).limit(SHOWN).forEach(l -> SCREEN.println("  " + broker + ": " + l));
    }
}
