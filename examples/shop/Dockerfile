# One image for the worker and the web server. Build it in the root of the repository, which has the library:
#
#   docker build --file examples/shop/Dockerfile --tag shop:1 .
#
# Run it with `docker run --init --stop-timeout 30`. Without --init, Python is process 1, and ignores a SIGTERM that comes
# during its imports.
FROM docker.io/library/python:3.15-slim
WORKDIR /opt/shop
COPY examples/shop/requirements.txt ./
COPY client/python /tmp/quorate
RUN pip install --no-cache-dir /tmp/quorate --requirement requirements.txt
COPY examples/shop/worker.py ./
COPY examples/shop/shop shop
USER 65532:65532
ENV PYTHONUNBUFFERED=1
# The web server, and the probes of the worker.
EXPOSE 8000 8080
# This form starts no shell, which would keep SIGTERM from the worker.
CMD ["python", "worker.py"]
