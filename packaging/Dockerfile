# docker run -p 80:80 -p 443:443 -v hubbub:/data hubbub --domain hub.example.org
FROM scratch
ADD hubbub.tar /
ENV HUBBUB_DATA_DIR=/data HUBBUB_RUN_DIR=/data/run HUBBUB_LISTEN=0.0.0.0:7411 HUBBUB_TLS=self-signed,required
# Since version 20.10, Docker lets any user bind any port in a container's own network.
USER 65532:65532
VOLUME /data
EXPOSE 80 443 7411
ENTRYPOINT ["/hubbubd"]
